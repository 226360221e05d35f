"""Times a flow's first packet with and without 100 Admin policies, by BPF_PROG_TEST_RUN.

Run ``python -m bench.host_policy.tiers [--json]``. A NetworkPolicy allows the flow at both ends.
Each Admin policy selects both pods, and accepts, denies or passes one namespace on one port in each
direction. The engine computes the entries, and the agent's code writes them.

``tiers.first_packet.ranges.ratio`` has port ranges in those rules. As with any kind of policy, each
prefix length in a pod's entries may cost a further probe.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from bench.programs import CLIENT_PORT, PORTS, SHIPPED, SYN, TCP, compiled, runs, tcp
from bench.report import Figure, report, summarize
from cilia.contracts.ids import Identity
from cilia.contracts.labels import workload
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.rules import NAMESPACED, Action, Policy, PortRange, Rule, Selector, Spec, Tier
from cilia.model.policy.language.selectors import in_namespace
from laboratory.datapath.rig import TC_ACT_SHOT, A, B, node, populate
from laboratory.rounds import Rounds, ratios
from services.agent.core.policy.instructions import UNREALISED
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.plan import SlotChange, plan

POLICIES: Final = 100
ROUNDS: Final = 100
FIRST_PORT: Final = 1000


def measure_tiers(turns: Rounds, rounds: int = ROUNDS) -> Iterator[Figure]:
    """Measure all variants in interleaved rounds."""
    engines = {"without": _resolve(0), "with": _resolve(POLICIES), "ranges": _resolve(POLICIES, ports=10)}
    with ExitStack() as stack:
        file = stack.enter_context(compiled("flows"))
        samples = turns.take("tiers", {name: _load(each, file, stack) for name, each in engines.items()}, rounds)
    yield from (summarize(f"tiers.first_packet.{name}.ns", "ns", values) for name, values in samples.items())
    yield summarize("tiers.first_packet.ratio", "ratio", ratios(samples["with"], samples["without"]))
    yield summarize("tiers.first_packet.ranges.ratio", "ratio", ratios(samples["ranges"], samples["without"]))


def _resolve(policies: int, *, ports: int = 1) -> Engine:
    engine, own = Engine(), Selector((in_namespace("n0"),))
    allowed = tuple(PortRange(TCP, port, port) for port in PORTS)
    allows = tuple(Rule(egress, False, (own,), allowed) for egress in (False, True))
    engine.load(
        [
            PolicyPut(Policy("NetworkPolicy/n0/own", (Spec(own, allows, True, True),))),
            *(IdentityPut(Identity(pod.identity), workload("n0", {"app": pod.device})) for pod in (A, B)),
            *(IdentityPut(Identity(2000 + number), workload(f"n{number}", {})) for number in range(POLICIES)),
            *(PolicyPut(_admin_policy(number, ports)) for number in range(policies)),
        ]
    )
    return engine


def _admin_policy(number: int, ports: int) -> Policy:
    action, first = (Action.DENY, Action.ACCEPT, Action.PASS)[number % 3], FIRST_PORT + number
    peers, matched = (Selector((in_namespace(f"n{number}"),)),), (PortRange(TCP, first, first + ports - 1),)
    rules = tuple(Rule(egress, action is Action.DENY, peers, matched, action=action) for egress in (False, True))
    spec = Spec(Selector((NAMESPACED,)), rules, False, False, tier=Tier.ADMIN, priority=number)
    return Policy(f"ClusterNetworkPolicy//p{number}", (spec,))


def _load(engine: Engine, file: Path, stack: ExitStack) -> Callable[[], float]:
    here = stack.enter_context(node(file, max_entries={}, variables=SHIPPED))
    populate(here)
    subjects = {pod.slot: Identity(pod.identity) for pod in (A, B)}
    changes = [SlotChange(slot, each, UNREALISED, engine.map_state(each)) for slot, each in subjects.items()]
    with closing(PolicyMaps(here.objects)) as maps:
        maps.execute(plan(changes, policy_epoch=0, free=maps.capacity).visible)
    allowed, denied = (tcp(A, B, CLIENT_PORT, port, SYN) for port in (PORTS[0], FIRST_PORT))
    if [here.run("from_pod", each, A.device).retval == TC_ACT_SHOT for each in (allowed, denied)] != [False, True]:
        raise RuntimeError("the policies are not enforced, so another path would be measured")
    return runs(here, "scattered_from_pod", A.device, allowed)


if __name__ == "__main__":
    report(measure_tiers(Rounds()))
