"""Runs Cilium's connectivity test on Cilia: ``python -m tests.kubernetes.connectivity CILIUM_CLI``.

Every public host, resolver and image of its defaults is replaced by one of the test cluster.
"""

import argparse
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from laboratory.kubernetes.cluster import KubernetesCluster
from tests.kubernetes.connectivity import world
from tests.kubernetes.connectivity.agent import describe_features, standing_in
from tests.kubernetes.connectivity.images import COREDNS, TOOLS, load_stand_ins
from tests.kubernetes.images import load_images
from tests.kubernetes.scenarios.installation import Installation
from tools.build import build_extension, build_objects
from tools.tree import ROOT

REPORTS: Final = ROOT / "build/connectivity"
AT_ONCE: Final = 3
"""Namespaces that run tests side by side: each denied connection takes its whole timeout."""
NAMESPACES: Final = (world.CA_NAMESPACE, *(f"cilium-test-{index + 1}" for index in range(AT_ONCE)))
WITH_CILIA: Final = "with-cilia"
VALUES: Final = {
    "singleProcess.enabled": "true",
    "replicas": "1",
    f"agent.nodeSelector.{WITH_CILIA}": "yes",
    "services.kubernetes.settings.exports": "true",  # the test routes to the blocks of the CiliumNodes
    "hostFirewall.enabled": "true",
    "ingressController.enabled": "true",
    "gateways.replicas": "2",  # only a node with a replica serves a gateway's NodePort
    "policyCIDRMatchMode": "nodes",
    "policySecrets": "{" + ",".join(f"{name}/*" for name in NAMESPACES) + "}",
    "services.policy.settings.shared_secret_namespaces": world.CA_NAMESPACE,
}
FLAGS: Final = {
    **world.FLAGS,
    **{f"{name}-image": TOOLS for name in ("curl", "echo", "json-mock")},
    **{f"{name}-image": "localhost/unused:1" for name in ("frr", "socat", "test-conn-disrupt")},
    "dns-test-server-image": COREDNS,
    "assume-cilium-version": "1.20.0",
    "hubble": "false",
    "flow-validation": "disabled",
    "include-unsafe-tests": "true",
    "k8s-localhost-test": "true",
}
LEFT_OUT: Final = (
    "local-redirect-policy",  # sends to fixed link-local addresses
    "mutual-auth-spiffe",  # needs encryption, and so a kernel with WireGuard
    "allow-all-with-metrics-check",  # reads Cilium's internals, as do the next two
    "no-unexpected-packet-drops",
    "check-log-errors",
)


@dataclass(frozen=True, slots=True)
class Part:
    """One run of the test, with the features that it needs."""

    tests: tuple[str, ...]
    at_once: int = 1
    ingress: bool = False


PARTS: Final = {
    "policies": Part(("!^seq-",), at_once=AT_ONCE),
    "sequential": Part(("^seq-",)),
    "ingress": Part(("-to-ingress-service",), ingress=True),
}


def install(cluster: KubernetesCluster) -> None:
    """Start the cluster, install Cilia with the tested features, and add a node without it."""
    build_objects()
    build_extension()
    cluster.up()
    load_images(cluster)
    cluster.kubectl("label", "nodes", "--all", f"{WITH_CILIA}=yes")
    cluster.apply(*({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}} for name in NAMESPACES))
    cluster.kubectl("label", "node", cluster.nodes[0].name, "node-role.kubernetes.io/control-plane=")
    Installation(cluster).install(*(f"--set={name}={value}" for name, value in VALUES.items()))
    cluster.add_node()
    cluster.kubectl("label", "node", cluster.nodes[-1].name, "cilium.io/no-schedule=true")
    route_to_pods(cluster)
    load_stand_ins(cluster)


def route_to_pods(cluster: KubernetesCluster) -> None:
    """Route from the last node to the other nodes' pods. The CLI does that only on kind."""
    *others, outside = cluster.nodes
    for node in others:
        blocks = cluster.kubectl("get", "node", node.name, "-o", "jsonpath={.spec.podCIDRs[*]}").split()
        for block, address in zip(blocks, (node.underlay.ipv4, node.underlay.ipv6), strict=True):
            outside.run("ip", "route", "replace", block, "via", address)


def run_part(cluster: KubernetesCluster, name: str, given: argparse.Namespace) -> bool:
    """Run one part, and return True if all its tests pass."""
    part = PARTS[name]
    describe_features(cluster, cluster.directory / "connectivity", ingress=part.ingress)
    flags = FLAGS | {"test-concurrency": part.at_once, "junit-file": REPORTS / f"{name}.xml"}
    tests = (*(given.test or part.tests), *(f"!{each}" for each in LEFT_OUT))
    options = (*(f"--{flag}={value}" for flag, value in flags.items()), *(f"--test={each}" for each in tests))
    command = [*cluster.enter, str(given.cli.resolve()), "connectivity", "test", *options]
    return not subprocess.run(command, env=cluster.environment, check=False).returncode


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes.connectivity", description=__doc__)
    parser.add_argument("cli", type=Path, metavar="CILIUM_CLI", help="Cilium's command line, of version 1.20")
    parser.add_argument("--name", default="connectivity", help="of the cluster")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), help="parts to run")
    parser.add_argument("--test", action="append", help="Cilium's filter, instead of that of each part")
    parser.add_argument("--keep", action="store_true", help="leave the cluster running, or use the one that was left")
    given = parser.parse_args()
    if not given.cli.is_file():
        parser.error(f"{given.cli} is not a file")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    cluster = KubernetesCluster(given.name)
    directory = cluster.directory / "connectivity"
    if not given.keep:
        cluster.check_absent()
    try:
        if not directory.exists():
            install(cluster)
        for each in (directory, REPORTS):
            each.mkdir(parents=True, exist_ok=True)
        with world.serving_world(cluster, directory), standing_in(cluster, directory):
            failed = [name for name in given.only if not run_part(cluster, name, given)]
    finally:
        if not given.keep:
            cluster.down()
    print(f"FAILED: {', '.join(failed)}" if failed else "all passed")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(str(failure))
