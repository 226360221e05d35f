"""Tests that ``cilia connectivity test`` passes on a healthy cluster, detects faults and
cleans up.
"""

import argparse
import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from cilia.cli.commands.connectivity import check as running
from cilia.cli.commands.connectivity.check import ConnectivityTest, PolicyNotEnforced, Result, open_check
from cilia.cli.commands.connectivity.paths import ProbePath, Role
from cilia.cli.commands.connectivity.steps import STEPS, Step
from cilia.cli.commands.session import open_session
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.external_host import ADDRESS, IPV6
from laboratory.policies import Policies
from laboratory.pool import Configuration

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

WORLD = ("--world", str(ADDRESS), "--world", str(IPV6))
CLOSED = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: closed}
spec:
  endpointSelector: {matchLabels: {role: server}}
  enableDefaultDeny: {ingress: false}
  ingressDeny:
  - fromEntities: [all]
    toPorts: [{ports: [{port: "53", protocol: UDP}]}]
"""
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True, secure=True)


def is_clean(policies: Policies) -> bool:
    endpoints = policies.cilia("endpoint", "list", "-o", "json").stdout
    listed = (policies.cilia(noun, "list", "-o", "json").stdout for noun in ("policy", "service"))
    return endpoints.strip() == "[]" and "cilia-test-" not in "".join(listed)


def test_connectivity_check_passes_on_healthy_cluster(policies: Policies) -> None:
    run = policies.cilia("connectivity", "test", *WORLD)
    assert run.returncode == 0, run.stdout + run.stderr
    assert "after a change of policy: " in run.stdout
    assert "toFQDNs after the lookup: 4 to pass, 0 to be denied: ok" in run.stdout
    assert "HTTP rules: " in run.stdout or "skipped HTTP rules on node1" in run.stderr
    assert is_clean(policies)


def test_connectivity_failure_shows_path_policy_and_explain_command(policies: Policies) -> None:
    policies.apply(CLOSED)
    run = policies.cilia("connectivity", "test", "--node", "node1")
    assert run.returncode == 1
    assert "client on node1 -> server on node1 (10." in run.stdout
    assert "denied-by-rule on node1, ingress, by CiliumClusterwideNetworkPolicy/closed" in run.stdout
    assert "cilia policy explain --from cilia-test-" in run.stdout
    rows = json.loads(policies.cilia("connectivity", "test", "--node", "node1", "-o", "json").stdout)
    assert {row["service"] for row in rows if row["problem"]} == {"53/UDP"}
    assert is_clean(policies)


def check(
    cluster: LocalCluster, alter: Callable[[ConnectivityTest], object] = lambda _: None, steps: tuple[Step, ...] = STEPS
) -> dict[str, list[Result]]:
    """Run the test with something wrong in it; return the failures of each step."""

    async def run() -> dict[str, list[Result]]:
        arguments = argparse.Namespace(cluster=cluster.layout.name, nats=None, tls=None)
        async with open_session(arguments) as session, open_check(session, await session.nodes()) as made:
            alter(made)
            return {step.name: [each for each in found if each.problem] async for step, found in made.run(steps)}

    with ThreadPoolExecutor(1) as thread:  # it enters the hub's namespace, and stays there
        return thread.submit(asyncio.run, run()).result()


def to_servers(change: Callable[[ProbePath], ProbePath]) -> Callable[[ConnectivityTest], None]:
    def alter(made: ConnectivityTest) -> None:
        made.ways = tuple(change(way) for way in made.ways if way.destination.role is Role.SERVER and way.port == 8080)

    return alter


def test_connectivity_check_fails_when_enforcement_is_off(cluster: LocalCluster) -> None:
    first, second, _ = check(cluster, steps=(STEPS[0], replace(STEPS[1], policy=""), STEPS[2])).values()
    assert not first
    assert {result.problem for result in second} == {"should be denied, but passes"}


@pytest.mark.parametrize(
    "change",
    [lambda way: replace(way, port=81), lambda way: replace(way, address="10.244.255.250")],
    ids=["server stopped", "wrong address"],
)
def test_connectivity_check_does_not_count_unrelated_loss_as_denial(
    cluster: LocalCluster, change: Callable[[ProbePath], ProbePath]
) -> None:
    first, second, _ = check(cluster, to_servers(change)).values()
    assert len(first) == len(second) > 0
    assert all(result.problem.startswith("should pass") for result in first)


def test_connectivity_check_fails_when_policy_is_enforced_late(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(running, "REALISATION_SECONDS", 1.0)

    enforce = ConnectivityTest._enforce_policy

    async def enforce_without_an_agent(made: ConnectivityTest, step: Step) -> None:
        cluster.freeze("agent/node2")
        try:
            await enforce(made, step)
        finally:
            cluster.thaw("agent/node2")

    monkeypatch.setattr(ConnectivityTest, "_enforce_policy", enforce_without_an_agent)
    with pytest.raises(PolicyNotEnforced, match="node2"):
        check(cluster)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_connectivity_check_cleans_up(
    cluster: LocalCluster, policies: Policies, number: signal.Signals
) -> None:
    command = ["env", "--default-signal=INT", sys.executable]  # a job in the background ignores it
    command += ["-m", "cilia.cli.commands.cli", "--cluster", cluster.layout.name, "connectivity", "test"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("without policy"), "its second step is under way"
        process.send_signal(number)
        assert process.wait(60) == 128 + number
    assert is_clean(policies)


def test_connectivity_check_cleanup_finishes_despite_interrupt(
    cluster: LocalCluster, policies: Policies, monkeypatch: pytest.MonkeyPatch
) -> None:
    clean_up = running.clean_up

    def interrupt_at_the_end(_: ConnectivityTest) -> None:
        command = asyncio.current_task()
        assert command is not None
        monkeypatch.setattr(running, "clean_up", lambda *arguments: command.cancel() and clean_up(*arguments))

    with pytest.raises(asyncio.CancelledError):
        check(cluster, interrupt_at_the_end, steps=())
    assert is_clean(policies)
