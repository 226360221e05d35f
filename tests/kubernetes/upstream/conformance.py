"""Runs Kubernetes' end-to-end specs on a cluster with Cilia, and counts the results."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final

from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.runtimes.image import IMAGE
from tests.kubernetes.upstream.build import find_suite
from tests.kubernetes.upstream.runner import Outcome, Runner, Verdict
from tests.kubernetes.upstream.specs import ALONE, GROUPS, ON_ONE_NODE, find_excuse, find_group

ADDITIONS: Final = Path(__file__).with_name("additions.yaml")
PAUSE: Final = "k8s.gcr.io/pause:3.2"
LOGS: Final = Path(__file__).parents[3] / "build/upstream"
AT_ONCE: Final = 6
"""Specs that run side by side: they mostly wait, 45 s for each connection that is denied."""


def check_conformance(cluster: KubernetesCluster, *, focus: str = "", at_once: int = AT_ONCE) -> bool:
    """Run the specs whose names match ``focus``, print verdicts and counts; tell if all is well."""
    suite = find_suite()
    _prepare(cluster, suite)
    runner = Runner(suite / "e2e.test", cluster, LOGS)
    names = [name for name in runner.list_specs() if find_group(name) and re.search(focus, name)]
    outcomes = []
    for outcome in _run_specs(cluster, runner, names, at_once):
        print(f"{outcome.verdict:8}{outcome.name.removeprefix('[sig-network] ')} ({outcome.remark})", flush=True)
        outcomes.append(outcome)
    print(summarize(outcomes), flush=True)
    cluster.kubectl("delete", "-f", str(ADDITIONS))
    cluster.kubectl("wait", "--for=delete", "namespaces", "-l", "e2e-run", "--timeout=12m")
    return {outcome.verdict for outcome in outcomes} - {Verdict.SKIPPED} == {Verdict.PASSED}


def summarize(outcomes: Sequence[Outcome]) -> str:
    """Return a line of counts for each group."""
    counts = Counter((find_group(outcome.name), outcome.verdict) for outcome in outcomes)
    return "\n".join(
        f"upstream's {group}: " + ", ".join(f"{counts[group, verdict]} {verdict}" for verdict in Verdict)
        for group in GROUPS
    )


def _prepare(cluster: KubernetesCluster, suite: Path) -> None:
    """Add what the specs expect: images, DNS, and routes by which the API server reaches pods."""
    cluster.load(suite / "agnhost.tar")
    for node in cluster.nodes:
        node.ctr("images", "tag", "--force", IMAGE, PAUSE)
        pods = cluster.get("node", node.name)["spec"]["podCIDR"]
        cluster.run("ip", "route", "replace", pods, "via", node.underlay.ipv4)
    cluster.kubectl("apply", "-f", str(ADDITIONS))
    cluster.kubectl("-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=5m")


def _run_specs(cluster: KubernetesCluster, runner: Runner, names: Sequence[str], at_once: int) -> Iterator[Outcome]:
    together: list[str] = []
    alone: list[str] = []
    on_one_node: list[str] = []
    for name in names:
        if excuse := find_excuse(name):
            yield Outcome(name, Verdict.SKIPPED, excuse)
        elif any(part in name for part in ON_ONE_NODE):
            on_one_node.append(name)
        else:
            (alone if any(part in name for part in ALONE) else together).append(name)
    pool = ThreadPoolExecutor(at_once)
    try:
        for run in as_completed([pool.submit(runner.run_spec, name) for name in together]):
            yield run.result()
    finally:
        pool.shutdown(cancel_futures=True)
    yield from map(runner.run_spec, alone)
    others = [node.name for node in cluster.nodes[1:]]
    cluster.kubectl("cordon", *others)
    try:
        yield from map(runner.run_spec, on_one_node)
    finally:
        cluster.kubectl("uncordon", *others)
