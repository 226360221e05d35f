"""Checks that the traffic of ``cilia connectivity test`` was encrypted between nodes.

A flow's ``encrypted`` flag is evidence about one connection, but flow events can be limited or
turned off. The WireGuard devices' counters always exist, but also count other traffic. The check
therefore uses both.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final

from cilia.cli.commands.connectivity.check import REPORT_SECONDS, Result
from cilia.cli.commands.connectivity.evaluation import is_flow_of
from cilia.cli.commands.connectivity.paths import ProbePath
from cilia.cli.commands.encrypt.leader import fetch_status
from cilia.cli.commands.output import inform
from cilia.client.encryption import find_status
from cilia.client.formatting import count
from cilia.client.session import READ_SECONDS, Session
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.encryption import Phase
from cilia.contracts.flow_events import Flow, FlowFilter, FlowVerdict, ObserveFlows, PeerFilter
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Node
from cilia.flows.relay.live import Backlog, observe
from cilia.runtime.errors import Failure

STEP_NAME: Final = "encryption"
Statuses = Mapping[NodeName, AgentStatus | Failure]


@dataclass(frozen=True, slots=True)
class EncryptionCheck:
    """The agents' counters from before the test, and the flows since then."""

    session: Session
    before: Statuses
    backlog: Backlog

    async def evaluate(self, results: Sequence[Result]) -> list[Result]:
        """Return a result for each successful connection between pods of different nodes."""
        crossed = [each for each in results if each.outcome.reached and _crosses_nodes(each.way)]
        flows = await self._read_flows()
        after = await _query_agents(self.session, [*self.before])
        paths = Counter(end.node for each in crossed for end in (each.way.source, each.way.destination))
        faults = {
            node: _check_counters(node, self.before[node], after[node], minimum) for node, minimum in paths.items()
        }
        evaluated, unseen = list[Result](), 0
        for result in crossed:
            path = result.way
            own = [flow for flow in flows.get(path.address, ()) if is_flow_of(path, result.outcome, flow)]
            unseen += not own
            clear = next((f"{flow.node} reports the flow as not encrypted" for flow in own if not flow.encrypted), "")
            problem = clear or faults[path.source.node] or faults[path.destination.node]
            evaluated.append(replace(result, step=STEP_NAME, problem=problem))
        if unseen:
            inform(f"{count(unseen, 'path')} had no flow event, so only the WireGuard counters were checked for them")
        return evaluated

    async def _read_flows(self) -> dict[str, list[Flow]]:
        """Return the flows by destination address, once the nodes have had time to send them."""
        clock, flows = asyncio.get_running_loop().time, dict[str, list[Flow]]()
        deadline = clock() + REPORT_SECONDS
        while (left := deadline - clock()) > 0:
            if batch := await self.backlog.get(left):
                for flow in batch.flows:
                    flows.setdefault(flow.destination, []).append(flow)
        return flows


@asynccontextmanager
async def watch_encryption(
    session: Session, namespace: str, nodes: Sequence[Node]
) -> AsyncIterator[EncryptionCheck | None]:
    """Collect evidence about a namespace's traffic; yield None if it need not be encrypted."""
    if not await _must_encrypt(session, nodes):
        yield None
        return
    names = tuple(node.name for node in nodes)
    ours = FlowFilter(either=PeerFilter(pods=(f"{namespace}/*",)), verdicts=(FlowVerdict.FORWARDED,), is_reply=False)
    async with observe(session.bus, ObserveFlows((ours,), names)) as backlog:
        await session.bus.flush()
        yield EncryptionCheck(session, await _query_agents(session, names), backlog)


async def _must_encrypt(session: Session, nodes: Sequence[Node]) -> bool:
    status = await fetch_status(session) if any(node.wireguard for node in nodes) else await find_status(session)
    if status is None or (status.plan.is_settled and status.plan.step.phase is Phase.OFF):
        return False
    if not status.plan.is_settled:
        inform("encryption is not tested, because an encryption change is in progress; see 'cilia encrypt status'")
    elif len(nodes) < 2:
        inform("encryption is not tested, because that needs two nodes")
    return status.plan.is_settled and len(nodes) > 1


async def _query_agents(session: Session, nodes: Sequence[NodeName]) -> Statuses:
    return await session.call_nodes(nodes, AGENT_STATUS, Empty(), READ_SECONDS)


def _crosses_nodes(path: ProbePath) -> bool:
    return bool(path.source.pod and path.destination.pod) and path.source.node != path.destination.node and not path.via


def _check_counters(node: NodeName, before: AgentStatus | Failure, after: AgentStatus | Failure, paths: int) -> str:
    """Return the problem with a node's counters, if any. Each path needs a packet each way."""
    if isinstance(before, Failure) or isinstance(after, Failure):
        return f"failed to read the WireGuard counters of {node}: {before if isinstance(before, Failure) else after}"
    old, new = (each.encryption.devices if each.encryption else () for each in (before, after))
    if not new:
        return f"{node} has no WireGuard device"
    if not {each.public_key for each in old} <= {each.public_key for each in new}:
        return f"the result is inconclusive: the WireGuard key of {node} changed during the test"
    sent = sum(each.sent_packets for each in new) - sum(each.sent_packets for each in old)
    received = sum(each.received_packets for each in new) - sum(each.received_packets for each in old)
    if min(sent, received) < paths:
        return f"WireGuard on {node} sent {sent} and received {received} packets, too few for {count(paths, 'path')}"
    return ""
