"""Looks up a connection that Envoy proxies in the conntrack table, to find the identities of its
two ends and the Service that the client addressed.
"""

from collections.abc import Callable
from functools import lru_cache
from socket import IPPROTO_TCP
from typing import Final

from cilia.abi.enums import DropReason, EventKind, PolicyDirection
from cilia.abi.structs import EVENT, CtEntry, Event
from cilia.envoy.access_log import Action, Connection, RequestHead
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.conntrack.pairs import FlowKey, build_flow_key, client_of, end_of, hop_bits_of

CACHE_SIZE: Final = 2048
_EMPTY: Final = Event.unpack(bytes(EVENT.size))
_REASONS: Final = {Action.DENY: DropReason.POLICY_DENIED, Action.INVALID: DropReason.INVALID_PACKET}
_LIMITS: Final = {
    408: "its headers took too long",
    431: "its headers were too large",
    500: "Envoy was out of memory",  # HTTP/1
    503: "Envoy was out of memory",  # HTTP/2
}


def exceeded_limit(head: RequestHead) -> str:
    """Return which of Envoy's limits ended a request, or the empty string."""
    return _LIMITS.get(head.status, "") if head.action is Action.INVALID else ""


class Connections:
    """Describes requests as events, so that they are named like packets."""

    def __init__(self, lookup: Callable[[FlowKey], CtEntry | None]) -> None:
        self._lookup = lookup
        self._event = lru_cache(CACHE_SIZE)(self._read)

    def event_of(self, head: RequestHead, time_ns: int) -> Event:
        """Return a request as a verdict or a drop, at a time of the kernel's clock."""
        reason = DropReason.PROXY_LIMIT if exceeded_limit(head) else _REASONS.get(head.action, 0)
        return self._event(head.connection)._replace(
            time_ns=max(time_ns, 0),
            kind=EventKind.DROP if reason else EventKind.VERDICT,
            reason=reason,
            audited=head.action is Action.AUDIT,
            cookie=head.cookie,
        )

    def _read(self, connection: Connection) -> Event:
        """Look up a connection. Without an entry, its pods are still named by their addresses."""
        client, server = pack_ip(ip_to_int(connection.client)), pack_ip(ip_to_int(connection.server))
        event = _EMPTY._replace(
            family=6 if ":" in connection.client else 4,
            protocol=IPPROTO_TCP,
            direction=PolicyDirection.EGRESS if connection.egress else PolicyDirection.INGRESS,
            identity=(connection.subject, 0) if connection.egress else (0, connection.subject),
            port=(connection.client_port, connection.server_port),
            source=client,
            destination=server,
        )
        if (":" in connection.client) != (":" in connection.server):  # a gateway's client behind a proxy
            return event
        key = build_flow_key((client, connection.client_port), (server, connection.server_port), IPPROTO_TCP)
        entry = self._lookup(key)
        if entry is None or end_of(key, entry.initiator) != (client, connection.client_port):
            return event
        return event._replace(
            identity=(entry.identity[entry.initiator], entry.identity[1 - entry.initiator]),
            source=client_of(key, entry),
            frontend=entry.twin.address if entry.twin.port else event.frontend,
            frontend_port=entry.twin.port,
            next_hop=hop_bits_of(entry),
        )
