"""Tests Cilia with real Kubernetes: ``python -m tests.kubernetes``, or ``make kubernetes``.

The tests that need only an API server run first, and then those that make clusters with kubeadm.
Cilia is then installed on a two-node cluster for the other scenarios and the upstream specs. The
exit code is 1 if anything fails. It is also 1 if Kubernetes cannot be obtained or run, unless
``--allow-skip`` is given.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from laboratory.cilium.node import CiliumFailed
from laboratory.kubernetes.binaries import NoKubernetes, find_binaries
from laboratory.kubernetes.cluster import NAME, ClusterExists, KubernetesCluster, check_machine
from laboratory.kubernetes.kubeadm import KubeadmCluster
from tests.kubernetes.images import build_images, load_cilium, load_images
from tests.kubernetes.kubeadm.site import remote_of
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.upstream.build import find_suite
from tests.kubernetes.upstream.conformance import check_conformance
from tests.kubernetes.upstream.debian import NotBuilt
from tools.kernels.images import CannotPrepare
from tools.tree import ROOT

TESTS: Final = Path(__file__).parent
SCENARIOS: Final = TESTS / "scenarios"
KUBEADM: Final = TESTS / "kubeadm"
UPSTREAM: Final = TESTS / "upstream"
KUBEADM_PARTS: Final = ("defaults", "scaling", "servers", "lifecycle", "replacement", "pinned", "rendered", "mesh")
"""Modules whose tests make their own clusters."""


def run_pytest(cluster: str, *arguments: str | Path, variable: str = "LABORATORY_CLUSTER") -> bool:
    """Run tests, with the name of a cluster or none; tell whether all pass."""
    command = [sys.executable, "-m", "pytest", "-v", *map(str, arguments)]
    return not subprocess.run(command, check=False, cwd=ROOT, env=os.environ | {variable: cluster}).returncode


def check_api(_: KubernetesCluster) -> bool:
    """Run the tests that need no nodes."""
    return run_pytest("", TESTS, *(f"--ignore={each}" for each in (SCENARIOS, KUBEADM, UPSTREAM)))


def check_upstream(cluster: KubernetesCluster) -> bool:
    """Check our lists of upstream's specs against their build, and then run the specs."""
    return all((run_pytest("", UPSTREAM), check_conformance(cluster)))


def check_scenarios(names: str, cluster: KubernetesCluster) -> bool:
    """Run some modules of scenarios, in this order."""
    return run_pytest(cluster.layout.name, *(SCENARIOS / f"test_{name}.py" for name in names.split()))


def check_kubeadm(name: str, parts: list[str], *, keep: bool) -> list[str]:
    """Run parts on kubeadm's clusters, and return those that failed."""
    cluster = KubeadmCluster(name)
    clusters = (cluster, remote_of(cluster))
    for each in clusters:
        each.check_absent()
    try:
        run = partial(run_pytest, name, variable="LABORATORY_KUBEADM")
        return [part for part in parts if not run(KUBEADM / f"test_{part}.py")]
    finally:
        for each in () if keep else clusters:
            each.down()


MOVE: Final = "from_cilium"
"""The scenario of ``--cilium``. It is in no part, because it needs a build of Cilium."""
PARTS: Final[dict[str, Callable[[KubernetesCluster], bool]]] = {
    "api": check_api,
    "workloads": partial(check_scenarios, "services pods exports hubble kube_proxy"),
    "rates": partial(check_scenarios, "rates"),
    "http": partial(check_scenarios, "http"),
    "tiers": partial(check_scenarios, "tiers"),
    "gateway": partial(check_scenarios, "gateway"),
    "dns": partial(check_scenarios, "dns"),  # before upstream, which installs its own kube-dns
    "protection": partial(check_scenarios, "protection"),
    "upstream": check_upstream,
    "entity": partial(check_scenarios, "api_entity"),
    "host-firewall": partial(check_scenarios, "host_firewall"),
    "bgp": partial(check_scenarios, "bgp"),
    "egress": partial(check_scenarios, "egress"),
    "faults": partial(check_scenarios, "control_plane api_faults nodes"),
    "single": partial(check_scenarios, "single_process"),
    "maintenance": partial(check_scenarios, "maintenance"),
    "release": partial(check_scenarios, "release"),  # the last: it uninstalls
}
ALL_PARTS: Final = (*PARTS, *KUBEADM_PARTS)


def carry_out(cluster: KubernetesCluster, parts: list[str], *, keep: bool) -> list[str]:
    """Run parts, and return those that failed.

    Raises:
        NoKubernetes, CannotPrepare, NotBuilt, ClusterExists: There is no way to run them.
    """
    find_binaries()
    failed = ["api"] if "api" in parts and not check_api(cluster) else []
    if parts == ["api"]:
        return failed
    check_machine()
    cluster.check_absent()
    build_images()
    two_node_parts = [part for part in parts if part not in {"api", *KUBEADM_PARTS}]
    if kubeadm_parts := [part for part in parts if part in KUBEADM_PARTS]:
        failed += check_kubeadm(cluster.layout.name, kubeadm_parts, keep=keep and not two_node_parts)
        if not two_node_parts:
            return failed
    if "upstream" in parts:
        find_suite()  # its compiler would starve a cluster
    try:
        cluster.up()
        load_images(cluster)
        began = time.monotonic()
        Installation(cluster).install()
        print(f"Cilia is installed and well after {time.monotonic() - began:.0f} s", flush=True)
        return failed + [part for part in two_node_parts if not PARTS[part](cluster)]
    finally:
        if not keep:
            cluster.down()


def check_move(cluster: KubernetesCluster, cilium: Path, routing: str, *, keep: bool) -> list[str]:
    """Move a cluster of three nodes from a real Cilium, and return the parts that failed."""
    check_machine()
    cluster.check_absent()
    build_images()
    try:
        cluster.up()
        cluster.add_node()
        load_images(cluster)
        load_cilium(cluster, cilium)
        os.environ.update(LABORATORY_CILIUM=str(cilium.resolve()), LABORATORY_ROUTING=routing)
        return [] if check_scenarios(MOVE, cluster) else ["the move from Cilium"]
    finally:
        if not keep:
            cluster.down()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes", description=__doc__.partition(":")[0])
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--only", nargs="*", choices=ALL_PARTS, default=ALL_PARTS, help="parts to run; none: only install"
    )
    which.add_argument("--api-only", action="store_const", const=["api"], dest="only", help="start no nodes")
    which.add_argument("--cilium", type=Path, metavar="DIR", help="only move a cluster from this real Cilium")
    parser.add_argument("--routing", choices=("tunnel", "native"), default="tunnel", help="of that Cilium")
    parser.add_argument("--name", default=NAME, help="of the cluster")
    parser.add_argument("--keep", action="store_true", help="leave the cluster running")
    parser.add_argument("--allow-skip", action="store_true", help="succeed where Kubernetes can't run, and say why")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))  # as ^C does: nothing is left
    try:
        cluster = KubernetesCluster(given.name)
        if given.cilium:
            failed = check_move(cluster, given.cilium, given.routing, keep=given.keep)
        else:
            failed = carry_out(cluster, [part for part in ALL_PARTS if part in given.only], keep=given.keep)
    except (NoKubernetes, CannotPrepare, NotBuilt) as reason:
        print(f"{'skipped' if given.allow_skip else 'FAILED'}: {reason}")
        return 0 if given.allow_skip else 1
    except (ClusterExists, CiliumFailed) as reason:
        sys.exit(str(reason))
    print(f"FAILED: {', '.join(failed)}" if failed else "all passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
