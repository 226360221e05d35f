"""Choice of an installation in Kubernetes: ``--cluster k8s``, or ``k8s:CONTEXT``."""

import argparse
import os
from typing import Final

KUBERNETES: Final = "k8s"


def cluster_named(arguments: argparse.Namespace) -> str:
    """Return the cluster that the command line or the environment names, or an empty text."""
    return arguments.cluster or os.environ.get("CILIA_CLUSTER", "")


def is_kubernetes(arguments: argparse.Namespace) -> bool:
    """Tell whether a command is about an installation in Kubernetes."""
    return cluster_named(arguments).partition(":")[0] == KUBERNETES
