"""All test suites. Every test belongs to exactly one (:mod:`tools.suites.membership`)."""

import tomllib
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Final

from tools.suites.needs import check_corpus, check_releases
from tools.suites.patterns import matching
from tools.tree import ROOT


class InCi(StrEnum):
    """When CI runs a suite."""

    ALWAYS = "always"
    ROTATING = "rotating"
    """When its files changed, or when the rotation reaches it."""
    NEVER = "never"
    """Only for a suite that is longer than the time that CI has for rotating suites."""


@dataclass(frozen=True, slots=True)
class Suite:
    """A command that tests one part of Cilia.

    The command fails with a non-zero exit code. If it cannot run on this machine, it exits with 0
    and prints a line ``skipped: REASON``.

    Attributes:
        command: Shell command, run in the repository's root with the virtual environment on PATH.
        minutes: Duration on two quiet cores, including first-time downloads and builds.
        tests: Test files that the command runs, or their directories.
        excluded: Files and directories below ``tests`` that belong to other suites.
        packages: Arguments of ``tools/bootstrap`` that install what the suite needs.
        missing_data: Returns which data a checkout lacks for the suite. CI then omits the suite.
        own_paths, related_paths, slow_paths: The patterns of paths.toml.
    """

    name: str
    summary: str
    command: str
    minutes: float
    in_ci: InCi = InCi.ROTATING
    tests: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    missing_data: Callable[[Path], str] = lambda _: ""
    own_paths: tuple[str, ...] = ()
    related_paths: tuple[str, ...] = ()
    slow_paths: tuple[str, ...] = ()


_PATHS: Final = tomllib.loads(Path(__file__).with_name("paths.toml").read_text())
_PYTEST: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]


def _with_paths(*suites: Suite) -> tuple[Suite, ...]:
    by_name = {suite.name: suite for suite in suites}
    for name, kinds in _PATHS.items():
        if kinds.keys() - {"own", "related", "slow"} or name not in by_name:
            raise ValueError(f"paths.toml: [{name}] must name a suite, and have only the keys own, related and slow")
        own, related, slow = (tuple(kinds.get(kind, "").split()) for kind in ("own", "related", "slow"))
        by_name[name] = replace(by_name[name], own_paths=own, related_paths=related, slow_paths=slow)
    return tuple(by_name.values())


def _find_slow_tests() -> dict[str, tuple[str, ...]]:
    """Return the test files that each suite takes over from `make test`."""
    files = [
        str(path.relative_to(ROOT))
        for each in _PYTEST["testpaths"]
        for path in sorted((ROOT / each).rglob("test_*.py"))
    ]
    return {name: tuple(matching(kinds["slow"].split(), files)) for name, kinds in _PATHS.items() if "slow" in kinds}


_SLOW: Final = _find_slow_tests()
SLOW_TESTS: Final = tuple(path for files in _SLOW.values() for path in files)
"""Files below pytest's testpaths that `make test` leaves to other suites."""
_PARALLEL_PYTEST: Final = "pytest -n 4 --dist loadfile"
_BY_CLUSTER: Final = "--dist loadgroup --no-loadscope-reorder"
"""Options of pytest-xdist that keep the tests of one cluster on one worker."""
_LOST_STATE: Final = (
    "python -m tests.chaos --minutes 0 --seed 1 --each --faults dead-agent,lost-etcd,offline-loss,offline-restore"
)
_OWN_SUITES: Final = tuple(
    f"tests/cluster/{each}"
    for each in (
        "agreement",
        "balancing",
        "bgp",
        "cni",
        "differential",
        "egress",
        "encryption",
        "footprint",
        "host_firewall",
        "hosts",
        "http",
        "manual",
        "mesh",
        "outages",
        "programs",
        "resolvers",
    )
)

SUITES: Final = _with_paths(
    Suite(
        "test",
        "unit, property and BPF tests; a few component and simulation tests; a smoke cluster per routing mode",
        "make test",
        minutes=2.5,
        in_ci=InCi.ALWAYS,
        tests=tuple(_PYTEST["testpaths"]),
        excluded=SLOW_TESTS,
    ),
    Suite(
        "tooling",
        "the tools, the benchmarks, the laboratory, and the manual against the code",
        f"{_PARALLEL_PYTEST} {' '.join(_SLOW['tooling'])}",
        minutes=1,
        in_ci=InCi.ALWAYS,
        tests=_SLOW["tooling"],
    ),
    Suite("check", "lint, format, types, layers, generated files, verifier cost", "make check", 1, InCi.ALWAYS),
    Suite(
        "verifier",
        "the arm64 objects have their barriers; the data plane loads on Linux 6.1, the oldest supported, in QEMU",
        "pytest tests/arm64 && python -m tools.kernels --allow-skip --steps load 6.1",
        minutes=1,
        in_ci=InCi.ALWAYS,
        tests=("tests/arm64",),
        packages=("qemu",),
    ),
    Suite(
        "cluster",
        "policy, routing, attacks, faults, commands and Hubble on clusters in network namespaces",
        f"pytest -n 4 {_BY_CLUSTER} tests/cluster " + " ".join(f"--ignore={each}" for each in _OWN_SUITES),
        minutes=12.5,
        in_ci=InCi.ALWAYS,
        tests=("tests/cluster",),
        excluded=_OWN_SUITES,
        packages=("systemd",),
    ),
    Suite(
        "components",
        "the components against real etcd and NATS, and under simulated faults",
        f"{_PARALLEL_PYTEST} {' '.join(_SLOW['components'])}",
        minutes=4,
        tests=_SLOW["components"],
    ),
    Suite(
        "datapath",
        "the BPF programs, packet by packet and under random packets, policies and swaps; full tables; map migrations",
        f"{_PARALLEL_PYTEST} {' '.join(_SLOW['datapath'])}",
        minutes=3.5,
        tests=_SLOW["datapath"],
    ),
    Suite(
        "properties",
        "all property tests with their full number of examples; the policy engine against the corpus",
        f"CILIA_EXAMPLES=1 {_PARALLEL_PYTEST} tests/property {' '.join(_SLOW['properties'])} && "
        "CILIA_EXAMPLES=1 pytest -m hypothesis tests/unit",
        minutes=1.5,
        tests=_SLOW["properties"],
    ),
    Suite(
        "hosts",
        "nodes with unusual devices, routes and firewalls",
        f"pytest -n 4 {_BY_CLUSTER} tests/cluster/hosts",
        minutes=3,
        tests=("tests/cluster/hosts",),
    ),
    Suite(
        "services",
        "Services in every mode, 100,000 connections under churn, and faults",
        f"python -m tests.cluster.balancing -n 2 {_BY_CLUSTER}",
        minutes=5,
        tests=("tests/cluster/balancing",),
    ),
    Suite(
        "bgp",
        "BGP and BFD against FRR, with a client behind it; restarts of the agent and the speaker",
        "pytest tests/cluster/bgp",
        minutes=7,
        tests=("tests/cluster/bgp",),
        packages=("bgp", "systemd"),
    ),
    Suite(
        "host-firewall",
        "host policies on real traffic: SSH, 200 random policies, faults; with tiers, encryption, BGP and DSR",
        "pytest tests/cluster/host_firewall",
        minutes=12,
        tests=("tests/cluster/host_firewall",),
        packages=("bgp", "dns", "ssh"),
    ),
    Suite(
        "egress",
        "egress gateways before a server that logs its clients: new pods, fail-over, proxies, a mesh, chaos",
        f"pytest -n 2 {_BY_CLUSTER} tests/cluster/egress",
        minutes=7,
        tests=("tests/cluster/egress",),
        packages=("bgp", "http"),
    ),
    Suite(
        "dns",
        "policy by name with glibc, musl, Go and dig against dnsmasq and CoreDNS; 100,000 lookups; kills",
        "pytest tests/cluster/resolvers",
        minutes=8,
        tests=("tests/cluster/resolvers",),
        packages=("dns",),
    ),
    Suite(
        "cni",
        "the CNI plugin, alone and under podman and containerd",
        "python -m tests.cluster.cni",
        minutes=3,
        tests=("tests/cluster/cni",),
        packages=("runtimes",),
    ),
    Suite(
        "programs",
        "nginx, curl and iperf3 on three nodes with two NICs and kube-proxy's rule",
        "pytest tests/cluster/programs",
        minutes=1.5,
        tests=("tests/cluster/programs",),
        packages=("programs",),
    ),
    Suite(
        "footprint",
        "small clusters: the control plane in one process, idle, and short of processor time",
        "pytest tests/cluster/footprint",
        minutes=3,
        tests=("tests/cluster/footprint",),
    ),
    Suite(
        "mesh",
        "three connected clusters: policy, global services, faults, a compromised cluster",
        "python -m tests.cluster.mesh",
        minutes=14,
        tests=("tests/cluster/mesh",),
    ),
    Suite(
        "packages",
        "the wheels, the sdist and a git URL in new environments, and the demo from each; needs PyPI",
        "pytest tests/packages",
        minutes=8,
        tests=("tests/packages",),
    ),
    Suite(
        "systemd",
        "the manual's installation from the wheel on six machines, and the loss of one",
        "pytest -x tests/systemd",
        minutes=7,
        tests=("tests/systemd",),
        packages=("systemd", "ssh", "http"),
    ),
    Suite(
        "page", "the web page in Chromium", "pytest tests/page", 5, tests=("tests/page",), packages=("browser", "http")
    ),
    Suite(
        "asyncapi",
        "the AsyncAPI document against its parser and a cluster's messages; service discovery; needs npm's registry",
        "pytest tests/asyncapi",
        minutes=2,
        tests=("tests/asyncapi",),
    ),
    Suite("screens", "docs/screens against a real cluster", "python -m tools.screens --check", 4),
    Suite("scan", "the vulnerability scanner; needs PyPI", "pytest tests/scan", 1, tests=("tests/scan",)),
    Suite("scenarios", "each feature of the policy language on real traffic", "python -m tests.cluster.scenarios", 1),
    Suite(
        "netpol",
        "the corpus of NetworkPolicy cases on real traffic",
        "python -m tests.cluster.kubernetes",
        4,
        missing_data=check_corpus,
    ),
    Suite(
        "connections",
        "short connections to every kind of peer",
        "python -m tests.cluster.routing --connections 10000",
        2,
    ),
    Suite(
        "chaos",
        "random faults under traffic; then lost etcd and a dead agent in each routing mode",
        f"python -m tests.chaos --minutes 1.5 --seed 1 && {_LOST_STATE} && {_LOST_STATE} --routing native",
        7,
    ),
    Suite(
        "upgrade",
        "an upgrade from 0.4 and a rollback; the stored data of every release",
        "python -m tests.cluster.upgrade --rounds 2",
        10,
        missing_data=check_releases,
    ),
    Suite("simulation", "200 random histories with faults, in memory", "python -m bench.simulation --quick", 14),
    Suite("fuzz", "random packets against a model of the data plane", "python -m tests.bpf.fuzz --services", 1),
    Suite(
        "agreement",
        "policy explain, policy diff and service trace against real packets",
        "python -m tests.bpf.agreement && pytest tests/cluster/agreement",
        minutes=5,
        tests=("tests/cluster/agreement",),
        packages=("http", "dns"),
    ),
    Suite("swaps", "10,000 policy changes under traffic", "python -m tests.bpf.swaps", 2),
    Suite(
        "histories", "incremental policy against recomputation", "python -m tests.property.histories --steps 20000", 2
    ),
    Suite(
        "etcd",
        "the kvstore's tests and the smoke clusters on the newest etcd in Debian",
        "python -m tests.etcd_versions --allow-skip",
        minutes=4,
    ),
    Suite("busy", "make test beside one busy loop per core", "tools/busy make test", 8),
    Suite(
        "compose",
        "compose.yaml on a Docker engine of its own: applications, bus clients, restarts",
        "python -m tests.compose --allow-skip --until restart_each",
        minutes=16,
    ),
    Suite(
        "compose-full",
        "the suite compose, then lost nodes, a mesh, and a start on a busy machine",
        "python -m tests.compose --allow-skip",
        minutes=26,
        in_ci=InCi.NEVER,
    ),
    Suite(
        "kubernetes-api",
        "the chart, RBAC and the watcher against a real API server",
        "python -m tests.kubernetes --allow-skip --api-only",
        minutes=14,
        tests=("tests/kubernetes",),
        excluded=("tests/kubernetes/scenarios", "tests/kubernetes/kubeadm", "tests/kubernetes/upstream"),
    ),
    Suite(
        "protection",
        "two real Kubernetes nodes: nginx and curl under policy while etcd is emptied ten times",
        "python -m tests.kubernetes --allow-skip --only protection",
        minutes=40,
        in_ci=InCi.NEVER,
        packages=("runtimes", "http"),
    ),
    Suite(
        "encryption",
        "WireGuard under a capture of the underlay: switching, rotations, faults, a mesh, chaos",
        f"pytest -n 2 {_BY_CLUSTER} tests/cluster/encryption",
        minutes=16,
        tests=("tests/cluster/encryption",),
    ),
    Suite(
        "http",
        "HTTP and TLS rules with Envoy, curl, h2load, grpcurl, WebSockets and nginx; restarts",
        "pytest tests/proxy tests/cluster/http",
        minutes=13,
        tests=("tests/proxy", "tests/cluster/http"),
        packages=("http", "systemd"),
    ),
    Suite(
        "gateway",
        "gateways with Envoy, alone and on a cluster: each protocol, policy, changes under load, restarts",
        "pytest tests/gateway",
        minutes=8,
        tests=("tests/gateway",),
        packages=("bgp", "http"),
    ),
    Suite(
        "differential",
        "real applications get the same results with no rule and under DNS, HTTP and TLS rules",
        "pytest tests/cluster/differential",
        minutes=8,
        tests=("tests/cluster/differential",),
        packages=("http", "differential"),
    ),
    Suite(
        "outages",
        "each feature's dependencies break under traffic; status must name the cause, and recover",
        "pytest tests/cluster/outages",
        minutes=17,
        tests=("tests/cluster/outages",),
        packages=("http", "bgp", "dns", "systemd"),
    ),
    Suite(
        "soak",
        "two clusters with all features on, under traffic and changes; each kind of fault once",
        "python -m tests.soak --minutes 0 --seed 1",
        minutes=6,
        packages=("http", "bgp", "dns"),
    ),
    Suite(
        "loop-failures",
        "each loop of an agent fails, once and permanently, in the clusters of the soak",
        "python -m tests.loop_failures",
        minutes=30,
        in_ci=InCi.NEVER,
        packages=("http", "bgp", "dns"),
    ),
    Suite(
        "soak-long",
        "the soak for 90 minutes with a random seed; the use of resources must level off",
        "python -m tests.soak --minutes 90",
        minutes=94,
        in_ci=InCi.NEVER,
        packages=("http", "bgp", "dns"),
    ),
    Suite(
        "manual",
        "the examples of the guides, run as they are printed",
        "pytest tests/cluster/manual",
        minutes=7,
        tests=("tests/cluster/manual",),
        packages=("http",),
    ),
    Suite(
        "kubernetes",
        "two real Kubernetes nodes: workloads, upstream's specs, faults, an upgrade",
        "python -m tests.kubernetes --allow-skip "
        "--only workloads rates upstream entity http tiers host-firewall dns bgp egress gateway "
        "faults single maintenance release",
        minutes=60,
        in_ci=InCi.NEVER,
        tests=("tests/kubernetes/scenarios", "tests/kubernetes/upstream"),
        packages=("runtimes", "bgp", "http"),
    ),
    Suite(
        "kubeadm",
        "clusters made by kubeadm, whose nodes are replaced, destroyed and cut off under traffic",
        "python -m tests.kubernetes --allow-skip --name kubeadm "
        "--only defaults scaling servers lifecycle replacement pinned rendered mesh",
        minutes=70,
        in_ci=InCi.NEVER,
        tests=("tests/kubernetes/kubeadm",),
        packages=("runtimes",),
    ),
    Suite(
        "kernels",
        "the data plane on Linux 6.1 and 6.12, in QEMU",
        "python -m tools.kernels --allow-skip",
        minutes=60,
        in_ci=InCi.NEVER,
        packages=("qemu",),
    ),
)
