"""Builds the report of ``cilia status``, by running all checks on the components' responses."""

import time
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.client.encryption import describe_plan, format_step, list_stragglers
from cilia.client.formatting import count
from cilia.client.status.agents import check_agents
from cilia.client.status.checks import check_control_plane
from cilia.client.status.connectivity import check_connectivity
from cilia.client.status.mesh import check_mesh
from cilia.client.status.report import Check, Level, StatusReport, build_report
from cilia.client.status.responses import StatusResponses
from cilia.contracts.agent import AgentStatus
from cilia.contracts.encryption import EncryptionStatus, NodeEncryption, Phase, Step
from cilia.contracts.inspection import PolicySummary
from cilia.contracts.tables import Node
from cilia.runtime.text.lists import join_few

PART: Final = "encryption"
STUCK_NS: Final = 120 * 10**9
"""Duration of a step after which it is an error."""


def evaluate_status(survey: StatusResponses, cluster: str, local: Sequence[Check] = ()) -> StatusReport:
    """Run all checks on the collected status. ``local`` adds the caller's own checks."""
    # Use the name of the queried node, so that an agent cannot report as another node.
    agents = [replace(each, node=node) for node, each in survey.agents.items() if isinstance(each, AgentStatus)]
    sizes = (count(len(agents), "node"), count(sum(each.endpoints for each in agents), "endpoint"))
    found = [
        *check_control_plane(survey),
        *check_mesh(survey, time.time_ns()),
        *check_agents(survey, time.time_ns()),
        *check_drains((survey.nodes or {}).values()),
        *check_encryption(survey.encryption, agents, time.time_ns()),
        *check_authentication(survey.policies, agents),
        *check_connectivity(agents),
        *local,
    ]
    return build_report([Check("bus", Level.OK, "connected"), *found], agents, f"cluster {cluster}, {', '.join(sizes)}")


def check_authentication(summary: PolicySummary | None, agents: Sequence[AgentStatus]) -> Iterator[Check]:
    """Yield an error if policies require authentication, and a node does not enforce encryption."""
    nodes = [each.node for each in agents if _accepts_clear_text(each.encryption)]
    if summary and summary.authenticating and nodes:
        text = (
            f"'authentication: required' in {join_few(summary.authenticating)} drops peers on other nodes, because "
            f"encryption is not fully on at {join_few(nodes)}; run 'cilia encrypt enable', or change the policy"
        )
        yield Check("authentication", Level.ERROR if len(agents) > 1 else Level.WARNING, text)


def _accepts_clear_text(state: NodeEncryption | None) -> bool:
    """A restarted agent reports version 0 at first, while the kernel keeps the previous state."""
    return state is None or (state.version != 0 and not state.step.phase.includes(Phase.STRICT))


def check_drains(nodes: Collection[Node]) -> Iterator[Check]:
    """Yield a line for each kind of drain that is in use. Neither is a problem."""
    if drained := sorted(node.name for node in nodes if node.draining):
        yield Check("drained", Level.OK, f"{join_few(drained)}: no new pods until 'cilia node undrain'")
    if cordoned := sorted(node.name for node in nodes if node.is_cordoned):
        yield Check("cordoned", Level.OK, f"{join_few(cordoned)}: other nodes are preferred for announcing Services")


def check_encryption(status: EncryptionStatus | None, agents: Sequence[AgentStatus], now_ns: int) -> Iterator[Check]:
    """Yield the state of the plan, and the nodes that deviate from it.

    ``status`` is None if ipam is down, or if the user may not call it.
    """
    nodes = {each.node: each.encryption or NodeEncryption() for each in agents}
    in_user_space = [name for name, each in nodes.items() if each.implementation == "wireguard-go"]
    remark = f"; wireguard-go on {join_few(in_user_space)}, which is not for production" if in_user_space else ""
    if status is None:
        if any(each.step.phase is not Phase.OFF for each in nodes.values()):
            steps = sorted({format_step(each.step) for each in nodes.values()})
            level = Level.WARNING if len(steps) > 1 else Level.OK
            yield Check(
                PART,
                level,
                f"nodes report the state {join_few(steps)}; "
                f"failed to get the desired state from the ipam component{remark}",
            )
    elif status.plan.is_settled:
        yield Check(PART, Level.OK, describe_plan(status.plan) + remark)
        step = status.plan.step
        restarted = {each.node for each in agents if each.encryption and not each.encryption.version}
        known = {name: each.step for name, each in nodes.items() if name not in restarted}
        if apart := [f"{name} at {format_step(each)}" for name, each in known.items() if _differ(each, step)]:
            text = f"the cluster is at encryption step {format_step(step)}, but some nodes are not: {join_few(apart)}"
            yield Check(PART, Level.ERROR, f"{text}; pods on those nodes may be unreachable")
    else:
        is_stuck = status.stragglers and 0 < status.plan.changed_ns < now_ns - STUCK_NS
        waiting = f"; waiting for {list_stragglers(status)}" if status.stragglers else ""
        yield Check(PART, Level.ERROR if is_stuck else Level.WARNING, describe_plan(status.plan) + waiting + remark)
    failing = [f"{name} ({each.waiting})" for name, each in nodes.items() if each.waiting]
    if failing and (status is None or not status.stragglers):
        yield Check(PART, Level.WARNING, f"the encryption settings are not applied on {join_few(failing)}")
    for text in status.warnings if status else ():
        yield Check(PART, Level.WARNING, text)


def _differ(one: Step, other: Step) -> bool:
    return one != other and not one.phase is other.phase is Phase.OFF
