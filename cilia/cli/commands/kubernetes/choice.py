"""Decides whether a command targets Kubernetes, by ``--cluster k8s`` or ``k8s:CONTEXT``."""

import argparse
import os
import re
from typing import Final

from cilia.cli.localcluster.discovery import cluster_names

KUBERNETES: Final = "k8s"


def cluster_named(arguments: argparse.Namespace) -> str:
    """Return the cluster that the command line or the environment names, or an empty text."""
    return arguments.cluster or os.environ.get("CILIA_CLUSTER", "")


def cluster_options(arguments: argparse.Namespace) -> list[str]:
    """Return the options that select the same cluster in a suggested command, without passwords."""
    urls = "" if arguments.nats == os.environ.get("CILIA_NATS_URLS") else arguments.nats or ""
    given = {"--cluster": arguments.cluster, "--nats": re.sub(r"[^/,]*@", "", urls), "--tls": arguments.tls}
    return [word for option, value in given.items() if value for word in (option, str(value))]


def is_kubernetes(arguments: argparse.Namespace) -> bool:
    """Return True if the command targets an installation in Kubernetes."""
    return cluster_named(arguments).partition(":")[0] == KUBERNETES


def is_only_kubernetes(arguments: argparse.Namespace) -> bool:
    """Return True if no cluster is named, none runs on this machine, and a kubeconfig exists.

    Only read-only commands may then fall back to Kubernetes. A user whose local cluster has stopped
    does not intend to change another cluster.
    """
    files = (os.environ.get("KUBECONFIG") or os.path.expanduser("~/.kube/config")).split(os.pathsep)
    return not (arguments.nats or cluster_named(arguments) or cluster_names()) and any(map(os.path.isfile, files))
