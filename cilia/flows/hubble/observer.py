"""Implements Hubble's gRPC service ``observer.Observer`` on :mod:`cilia.flows.relay`."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from typing import Any, Final

from cilia import __version__
from cilia.contracts.flow_events import FlowStatus
from cilia.contracts.ids import NodeName
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.flow_stream import FlowStream
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.notifications import encode_event
from cilia.flows.hubble.policy_events import PolicyEdits
from cilia.flows.hubble.requests import EventSelection, read_query, read_time_range
from cilia.flows.hubble.schema import Proto, message_class
from cilia.flows.hubble.transport import Method, Replies
from cilia.flows.relay.events import agent_events
from cilia.flows.relay.node_statuses import read_namespaces, read_statuses
from cilia.flows.relay.past import CHUNK_SIZE
from cilia.flows.relay.relay import Relay

MAX_LISTED_NODES: Final = 10
"""Maximum number of unavailable nodes that ServerStatus lists by name."""


class Observer:
    """Handles the requests of Hubble's clients.

    Args:
        is_secure: The connections to the nodes use TLS.
    """

    def __init__(self, relay: Relay, cluster: str, *, is_secure: bool) -> None:
        self._relay = relay
        self._agents = relay.agents
        self._cluster = cluster
        self._is_secure = is_secure

    def methods(self) -> dict[str, Method]:
        """Return the handlers by gRPC method name."""
        return {
            "GetFlows": self._get_flows,
            "GetAgentEvents": self._agent_events,
            "GetDebugEvents": self._debug_events,
            "GetNodes": self._get_nodes,
            "GetNamespaces": self._get_namespaces,
            "ServerStatus": self._get_status,
        }

    async def _get_flows(self, request: Proto) -> Replies:
        mask = read_mask(request.field_mask.paths or request.experimental.field_mask.paths)
        selection = EventSelection(request.whitelist, request.blacklist, FlowEncoder(self._cluster, self._labels_of))
        query = read_query(request, self._agents.nodes(), selection)
        stream = FlowStream(self._cluster, selection, FlowEncoder(self._cluster, self._labels_of, mask))
        async with aclosing(self._relay.flows(query)) as items, aclosing(stream.responses(query, items)) as responses:
            async for some in responses:
                yield some

    def _labels_of(self, node: NodeName) -> tuple[str, ...]:
        return row.labels if (row := self._agents.nodes().get(node)) else ()

    async def _agent_events(self, request: Proto) -> Replies:
        policies = PolicyEdits(self._agents.bus)
        async with aclosing(agent_events(self._agents, read_time_range(request))) as items:
            async for item in items:
                responses: list[Proto] = []
                for event in item if isinstance(item, list) else ():
                    edits = await policies.edits_for(event) or (None,)
                    responses += (encode_event(event, self._cluster, edit) for edit in edits)
                    if len(responses) >= CHUNK_SIZE:
                        yield responses
                        responses = []
                yield responses

    async def _debug_events(self, request: Proto) -> Replies:
        """Yield no events, like Cilium when datapath debugging is off."""
        follows = read_time_range(request).follow
        yield []
        if follows:
            await asyncio.Event().wait()

    async def _get_nodes(self, _: Proto) -> Replies:
        rows = {**self._agents.nodes()}
        nodes = [
            {"name": f"{self._cluster}/{name}", "address": rows[name].ipv4, "tls": {"enabled": self._is_secure}}
            | (
                {"state": "NODE_CONNECTED", **_status_fields([status], status.version)}
                if status
                else {"state": "NODE_UNAVAILABLE"}
            )
            for name, status in (await read_statuses(self._agents)).items()
        ]
        yield [message_class("observer.GetNodesResponse")(nodes=nodes)]

    async def _get_namespaces(self, _: Proto) -> Replies:
        names = await read_namespaces(self._agents)
        namespaces = [{"cluster": self._cluster, "namespace": name} for name in names]
        yield [message_class("observer.GetNamespacesResponse")(namespaces=namespaces)]

    async def _get_status(self, _: Proto) -> Replies:
        responses = await read_statuses(self._agents)
        present = [status for status in responses.values() if status]
        away = [f"{self._cluster}/{name}" for name, status in responses.items() if not status]
        status = message_class("observer.ServerStatusResponse")(
            **_status_fields(present, __version__),
            num_connected_nodes={"value": len(present)},
            num_unavailable_nodes={"value": len(away)},
            unavailable_nodes=away[:MAX_LISTED_NODES],
            flows_rate=sum(status.per_second for status in present),
        )
        yield [status]


def _status_fields(statuses: Sequence[FlowStatus], version: str) -> dict[str, Any]:
    return {
        "version": f"cilia v{version}",
        "num_flows": sum(status.ring.kept for status in statuses),
        "max_flows": sum(status.ring.capacity for status in statuses),
        "seen_flows": sum(status.ring.seen for status in statuses),
        "uptime_ns": max((status.uptime_ns for status in statuses), default=0),
    }
