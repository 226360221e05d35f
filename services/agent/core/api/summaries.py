"""Builds the status summaries that the agent adds to its heartbeats in a large cluster.

They let a client show the status of the cluster without sending a request to every agent.
"""

import logging
from collections.abc import Callable

from msgspec import Raw

from cilia.bus.rpc.calls import Calls
from cilia.contracts.messages import Empty
from cilia.contracts.summaries import SMALL_CLUSTER_NODES, SummarizedCall, encode_summaries

log = logging.getLogger(__name__)


async def summarize(calls: Calls, count_nodes: Callable[[], int]) -> dict[str, Raw]:
    """Return the summaries of the agent's own responses; none in a small cluster."""
    if count_nodes() <= SMALL_CLUSTER_NODES:
        return {}
    (_, status), (_, flow_status) = calls[SummarizedCall.STATUS], calls[SummarizedCall.FLOW_STATUS]
    try:
        return encode_summaries(await status(Empty()), await flow_status(Empty()))
    except Exception:  # a broken status report must not make the node stale
        log.exception("failed to summarize the agent's status; sending the heartbeat without a summary")
        return {}
