"""Collects the data of ``cilia status`` for the web page, once for all connected browsers."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Final

from cilia.client.session import Session
from cilia.client.status.evaluation import evaluate_status
from cilia.client.status.report import Level, StatusReport
from cilia.client.status.responses import REPLY_SECONDS, collect_status
from cilia.contracts.agent import AgentState, AgentStatus
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.node_health import WHOLE_ROW, PeerHealth, Reachability
from cilia.contracts.realisation import POLICY_WAIT, Realised, WaitRealised
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.errors import Failure, Refused, Unavailable
from services.hubble.web.messages import NodeRow, Overview, Path

MAX_ROWS: Final = 32
NODES_PER_SECOND: Final = 200
"""Maximum average rate of agent queries. A larger cluster's overview is thus cached for longer."""
PROPAGATION_SECONDS: Final = 1.0
"""Time to wait for a node's acknowledgement before it is shown as a straggler."""


class OverviewCache:
    """Caches the latest overview. It queries the cluster only when a viewer requests an
    overview.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._latest: Overview | None = None
        self._wanted, self._taken = Wakeup(), Broadcast()

    async def overview(self) -> Overview:
        """Return the cached overview, or wait for a new one if it has expired."""
        while self._latest is None:
            self._wanted.set()
            await self._taken.wait()
        return self._latest

    async def run(self) -> None:
        """Collect the status on demand, until cancelled."""
        while await self._wanted.wait():
            survey = await collect_status(self._session)
            propagation = await self._fetch_propagation(survey.policies.revision) if survey.policies else None
            self._latest = summarize(evaluate_status(survey, self._session.cluster), survey.agents, propagation)
            self._taken.notify()
            await asyncio.sleep(max(1.0, len(survey.agents) / NODES_PER_SECOND))
            self._latest = None

    async def _fetch_propagation(self, revision: Revision) -> Realised | None:
        request = WaitRealised(revision, PROPAGATION_SECONDS)
        try:
            return await self._session.call(POLICY_WAIT, request, timeout=REPLY_SECONDS)
        except (Refused, Unavailable):
            return None


def summarize(
    report: StatusReport, agents: Mapping[NodeName, AgentStatus | Failure], propagation: Realised | None
) -> Overview:
    """Reduce a status report to the overview that the page shows."""
    probed = [(agent.node, peer) for agent in report.agents if agent.health for peer in agent.health.peers[:WHOLE_ROW]]
    paths = [_matrix_cell(node, peer) for node, peer in probed if peer.state is not Reachability.PENDING]
    failures = Counter(node for path in paths if not path.is_well for node in (path.source, path.destination))
    rows = [_node_row(name, agent) for name, agent in agents.items()]
    rows = sorted(rows, key=lambda row: (row.state == AgentState.READY, -failures[row.name], row.name))[:MAX_ROWS]
    shown = {row.name for row in rows}
    return Overview(
        verdict=report.verdict,
        summary=report.summary,
        checks=sorted(report.checks, key=lambda check: -[*Level].index(check.level))[:MAX_ROWS],
        node_count=len(agents),
        nodes=rows,
        paths=[path for path in paths if {path.source, path.destination} <= shown],
        propagation=propagation,
    )


def _node_row(name: str, agent: AgentStatus | Failure) -> NodeRow:
    if isinstance(agent, Failure):
        return NodeRow(name)
    sizes = (agent.endpoints, agent.endpoints_ready, agent.rss_bytes, agent.uptime_seconds)
    return NodeRow(name, agent.state, agent.ipv4 or agent.ipv6, *sizes)


def _matrix_cell(node: str, peer: PeerHealth) -> Path:
    milliseconds = None if peer.state is Reachability.UNREACHABLE else peer.round_trip_ms
    return Path(node, peer.node, peer.state is Reachability.REACHABLE, milliseconds, peer.detail)
