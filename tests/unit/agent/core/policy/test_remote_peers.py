"""Tests that in-place updates of policy entries for remote pods cause no transient wrong
verdict.
"""

from itertools import compress, permutations, product

from cilia.contracts.ids import Identity, Revision
from cilia.model.policy.engine.events import IdentityRemoved
from services.agent.core.policy.instructions import UNREALISED, Entries
from services.agent.core.policy.plan import SlotChange, can_update_in_place, plan
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.policy_model import Kernel, Packet
from tests.unit.agent.core.policy.test_reconciler import WEB, Agent
from tests.unit.agent.loops import running, until
from tests.unit.model.policy.mesh import B_STRANGER, B_WEB, C_WEB, DB, B, all_of, app, document, meshed, pod, rule

RULES = (rule(all_of("b"), 80), rule(app("web", "b"), 80), rule(app("web", "b"), 90), rule(all_of("c"), 80))
PACKETS = [Packet(False, peer, 6, port) for peer in (B_WEB, B_STRANGER, C_WEB) for port in (80, 90)]


def state(*chosen: bool) -> Entries:
    *allows, is_denied, is_gone = chosen
    text = document(ingress=[{}, *compress(RULES, allows)], ingressDeny=[rule(app("web", "b"), 80)] * is_denied)
    return meshed(text, *[IdentityRemoved(B_WEB)] * is_gone).map_state(DB)


def walk(old: Entries, new: Entries) -> None:
    realised = plan([SlotChange(1, Identity(DB), UNREALISED, old)], policy_epoch=0, free=99).after[1]
    kernel, steps = Kernel.holding({1: realised}, 0), plan([SlotChange(1, DB, realised, new)], policy_epoch=0, free=99)
    before = [kernel.verdict(1, each) for each in PACKETS]
    between = [[kernel.verdict(1, each) for each in PACKETS] for _ in kernel.run(steps.visible)]
    for seen in between:
        assert all(now in (was, will) for now, was, will in zip(seen, before, between[-1], strict=True)), (old, new)
    if ("allow", "deny") in zip(before, between[-1], strict=True):
        assert kernel.version(1).revision > realised.version.revision


def test_remote_pod_packet_gets_old_or_new_verdict_during_policy_update() -> None:
    states = [state(*chosen) for chosen in product((False, True), repeat=len(RULES) + 2)]
    in_place = [(old, new) for old, new in permutations(states, 2) if old != new and can_update_in_place(old, new)]
    assert in_place
    for old, new in in_place:
        walk(old, new)
        walk(old, dict(reversed([*new.items()])))


async def test_rule_can_be_removed_after_remote_cluster_fills_policy_map() -> None:
    agent = Agent(FakePolicyMaps(capacity=40))
    engine = meshed(document(ingress=[rule(app("web", "b"), 80)], ingressDeny=[rule(app("web"), 80)]))
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        for sequence, number in enumerate(B.numbers[10:60], 1):
            engine.apply([pod(Identity(number), "web", "b", f"copy={number}")])
            agent.resolve(sequence, web=engine.map_state(DB))
            await agent.reconciler.wait_realised(WEB, Revision(sequence))
        assert WEB in agent.reconciler.refused
        assert agent.reconciler.entries == 35
        without = meshed(document(ingressDeny=[rule(app("web"), 80)])).map_state(DB)
        agent.resolve(99, web=without)
        await until(lambda: agent.in_force(WEB) == without)
