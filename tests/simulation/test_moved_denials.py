"""Tests that a denial can move between the ends of a flow without letting that flow pass.

The simulation checks every flow after each write to a map, for leaks and for lost allowed traffic.
"""

import asyncio
from functools import partial

import pytest

from cilia.contracts.agent import AgentStatus
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from laboratory.simulation.cluster import SERVICES
from laboratory.simulation.world.history import parse
from laboratory.simulation.world.rules import OTHER_PORT, PORT, Rule
from laboratory.simulation.world.simulation import simulate
from laboratory.simulation.world.verdicts import Verdicts
from services.agent.core.policy import postponement, subsystem
from tests.simulation.test_recovery import play

PODS = (
    "0 pod node1 client a",
    "0 pod node2 server b",
    "0 pod node2 neighbour a",
    "0 pod node3 third c",
    "0 pod node3 replica a",
)
DENIALS = {
    "deny rules": ("a>cluster-b+b<all-", "a>all-+b<cluster-a"),
    "default deny": ("a>c", "b<c"),
    "one port": ("a>b", "b<a"),
    "allow rules": ("a>c+b<a,c", "a>b,c+b<c"),
}
"""A policy under which the client's egress denies a flow, and one under which the server's does."""
FAULTS = {
    "none": (),
    "client's agent is down": ("3 kill node1", "12 start node1"),
    "server's agent is frozen": ("3 freeze node2", "12 thaw node2"),
    "restarts": (
        "3 freeze node1",
        "6 kill node2",
        "7 start node2",
        "8 kill policy-1",
        "8 kill policy-2",
        "9 start policy-1",
        "12 kill node2",
        "13 start node2",
        "18 thaw node1",
    ),
    "new pods": ("3 freeze node1", "6 pod node3 late b", "6 pod node3 later a", "14 thaw node1"),
}


def check(*lines):
    outcome = simulate(1, parse("\n".join((*PODS, *lines))))
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))


def versions(denial, *, is_back):
    return reversed(DENIALS[denial]) if is_back else DENIALS[denial]


@pytest.mark.parametrize("is_back", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_moved_deny_rule_never_lets_its_flow_pass(fault, is_back):
    old, new = versions("deny rules", is_back=is_back)
    check(f"1 apply p {old}", f"4 apply p {new}", *FAULTS[fault])


@pytest.mark.parametrize("is_back", [False, True])
@pytest.mark.parametrize("denial", list(DENIALS)[1:])
def test_moved_default_deny_never_lets_its_flow_pass(denial, is_back):
    old, new = versions(denial, is_back=is_back)
    check("0 native", f"1 apply p {old}", "3 freeze node1", f"4 apply p {new}", "7 thaw node1")


@pytest.mark.parametrize("denial", DENIALS)
def test_denial_that_moves_in_quick_succession_never_lets_its_flow_pass(denial):
    changes = [f"{4 + number * number / 1000} apply p {DENIALS[denial][number % 2]}" for number in range(12)]
    check(f"1 apply p {DENIALS[denial][1]}", *changes)


def test_denial_that_moves_in_two_changes_stays_until_the_first_is_enforced():
    check("1 apply p b<c", "3 freeze node1", "4 apply p a>c+b<c", "5 apply p a>c", "8 thaw node1")


def test_moved_denial_in_shared_rules_never_lets_its_flow_pass(monkeypatch):
    module, config = SERVICES["policy"]
    monkeypatch.setitem(SERVICES, "policy", (module, partial(config, shared_form_identities=0)))
    monkeypatch.setattr("cilia.model.policy.engine.shards.should_share", lambda bound: bound.is_separable)
    old, new = DENIALS["deny rules"]
    check(f"1 apply p {old}", "13 freeze node1", f"14 apply p {new}", "17 thaw node1", f"20 apply p {old}")


@pytest.mark.parametrize("denial", DENIALS)
def test_nodes_enforce_old_and_new_while_too_many_peers_lag(monkeypatch, denial):
    monkeypatch.setattr(postponement, "FEW_PEERS", 0)
    monkeypatch.setattr(postponement, "MANY_PEERS", 0)
    old, new = DENIALS[denial]
    check(f"1 apply p {old}", "3 freeze node1", f"4 apply p {new}", "7 thaw node1", f"10 apply p {old}")


async def apply(scene, rule, seconds=3.0):
    changed = await scene.ask("policy", "apply", ApplyPolicies(Rule.parse(rule).document("p")), PoliciesChanged)
    return await scene.ask("policy", "wait", WaitRealised(changed.revision, seconds), Realised)


async def place_pods(scene):
    """Create a client on each node and a server on node2, and return a test of their flows."""
    for node, name, app in (("node1", "remote", "a"), ("node2", "local", "a"), ("node2", "server", "b")):
        await scene.acts.pod(node, name, app)
    pods = scene.acts._model.pods

    def passes(client, port):
        here, there = (Verdicts(scene.cluster.nodes[pods[each].node], is_native=False) for each in (client, "server"))
        there = here if pods[client].node == "node2" else there
        return here.delivers(pods[client].address, there, pods["server"].address, port)

    return passes


def test_silent_node_delays_no_flow_that_the_new_policy_allows(tmp_path):
    async def scenario(scene):
        passes = await place_pods(scene)
        assert (await apply(scene, "b<c")).complete
        await scene.acts.freeze("node1")
        progress = await apply(scene, "a>b")
        assert (progress.complete, progress.stragglers) == (False, ("node1",))
        assert [passes(each, PORT) for each in ("local", "remote")] == [True, True]
        assert [passes(each, OTHER_PORT) for each in ("local", "remote")] == [False, False]

        await apply(scene, "a>all-")
        assert [passes(each, OTHER_PORT) for each in ("local", "remote")] == [True, True]

    play(tmp_path, scenario)


def test_wait_and_status_name_a_node_that_postpones_allowed_flows(tmp_path, monkeypatch):
    monkeypatch.setattr(postponement, "FEW_PEERS", 0)
    monkeypatch.setattr(postponement, "MANY_PEERS", 0)

    async def scenario(scene):
        passes = await place_pods(scene)
        assert (await apply(scene, "b<c")).complete
        await scene.acts.freeze("node1")
        progress = await apply(scene, "a>b")
        assert (progress.stragglers, passes("local", PORT)) == (("node1", "node2"), False)
        assert "new permissions wait" in progress.reasons[0]
        await asyncio.sleep(postponement.WARN_AFTER_SECONDS)
        assert "wait until node1 enforce" in str((await scene.ask_node("node2", "status", AgentStatus)).warnings)

        await scene.acts.thaw("node1")
        assert (await scene.ask("policy", "wait", WaitRealised(progress.revision, 3.0), Realised)).complete
        assert passes("local", PORT)

    play(tmp_path, scenario)


def test_changes_that_cannot_leak_cost_no_request(tmp_path, monkeypatch):
    asked, find = [], subsystem.find_lagging_peers
    monkeypatch.setattr(subsystem, "find_lagging_peers", lambda *request: asked.append(request) or find(*request))

    async def scenario(scene):
        await place_pods(scene)
        assert (await apply(scene, "a>c+b<c")).complete
        await asyncio.sleep(2)
        asked.clear()
        for rule in ("a>b,c+b<a,c", "a>c+b<c", "a>c+b<a", "a>c+b<cluster-d"):
            assert (await apply(scene, rule)).complete
        await scene.acts.pod("node1", "new", "e")
        assert not asked
        assert (await apply(scene, "a>b+b<d")).complete
        assert asked

    play(tmp_path, scenario)


@pytest.mark.parametrize("is_back", [False, True])
def test_wait_covers_a_denial_that_moves_on_before_its_node_has_it(is_back):
    first, second = ("b<c", "d>c") if is_back else ("d>c", "b<c")
    skipping, lagging = ("node2", "node1") if is_back else ("node1", "node2")
    faults = f"3 kill {skipping}", f"3 freeze {lagging}", f"5 start {skipping}", f"12 thaw {lagging}"
    warm_up = (
        f"1.{step} apply other c<{app}" for step, app in enumerate("abab")
    )  # so that each replica knows the nodes
    check("0 pod node1 only d", *warm_up, f"4 apply p {first}", f"4.5 apply p {second}", *faults)
