"""Summaries of all agents' status, so that a client need not send a request to every node.

In a large cluster, each agent's heartbeat includes short forms of its ``status`` and
``flow-status`` responses. The leader of the ipam component keeps the latest summaries in memory,
without decoding them.
"""

from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.flow_events import FlowStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message

SMALL_CLUSTER_NODES: Final = 100
"""In a cluster of up to this many nodes, agents send no summaries, and readers query each agent."""
MAX_SUMMARY_BYTES: Final = 8192
"""Maximum size of a summary. ipam discards a larger one, so readers query that agent directly."""


class SummarizedCall(StrEnum):
    """The agent's calls that have a summary."""

    STATUS = "status"
    FLOW_STATUS = "flow-status"


class ListSummaries(Message, frozen=True):
    """``ipam.summaries``: get a page of summaries from the leader, in the order of node names."""

    call: SummarizedCall
    after: str = ""
    """The field ``next`` of the previous page."""


class SummaryPage(Message, frozen=True):
    """Response to ``ipam.summaries``. It omits a live node whose agent has sent no summary."""

    summaries: dict[NodeName, Raw]
    """JSON of the call's response type, as the agent sent it."""
    overdue: tuple[NodeName, ...] = ()
    """Nodes that have missed a heartbeat."""
    next: str = ""
    """Value of ``after`` for the next page; empty on the last page."""


def encode_summaries(status: AgentStatus, flows: FlowStatus) -> dict[str, Raw]:
    """Return the field ``summaries`` of a heartbeat.

    It omits complete tables, loops with nothing to report, WireGuard devices and namespaces. The
    mesh loop stays, because it shows that the cluster needs a mesh component.
    """
    loops = (
        each for each in status.loops if each.pending or each.failures or each.last_error or each.name is LoopName.MESH
    )
    short = replace(
        status,
        tables=tuple(table for table in status.tables if not table.complete),
        loops=tuple(loops),
        encryption=status.encryption and replace(status.encryption, devices=()),
    )
    return {
        SummarizedCall.STATUS.value: Raw(msgspec.json.encode(short)),
        SummarizedCall.FLOW_STATUS.value: Raw(msgspec.json.encode(replace(flows, namespaces=()))),
    }


IPAM_SUMMARIES = Call("ipam", "summaries", ListSummaries, SummaryPage, OBSERVERS)
