"""Upstream's specs on a running cluster that has Cilia: ``python -m tests.kubernetes.upstream``."""

import argparse
import sys

from cilia.runtime.errors import Failure
from laboratory.kubernetes.cluster import NAME, KubernetesCluster
from tests.kubernetes.upstream.conformance import AT_ONCE, check_conformance


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes.upstream", description=__doc__)
    parser.add_argument("--name", default=NAME, help="of the cluster")
    parser.add_argument("--focus", default="", help="regular expression: only specs whose names have it")
    parser.add_argument("--at-once", type=int, default=AT_ONCE, help="specs that run side by side")
    given = parser.parse_args()
    sys.exit(not check_conformance(KubernetesCluster(given.name), focus=given.focus, at_once=given.at_once))


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
