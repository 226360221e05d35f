"""Assembles the gRPC services of Hubble's API: Observer, Peer and the standard health check."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from cilia.flows.hubble.observer import Observer
from cilia.flows.hubble.schema import Proto, message_class
from cilia.flows.hubble.transport import Replies, Services
from cilia.flows.relay.agents import Agents
from cilia.flows.relay.relay import Relay
from cilia.runtime.errors import Unknown

POLL_SECONDS: Final = 1.0
HEALTH_SERVICES: Final = ("", "hubble.server.Observer", "observer.Observer", "peer.Peer")
"""Service names that the health check accepts. ``hubble status`` uses the second name."""


def hubble_api(relay: Relay, cluster: str, ailment: Callable[[], str], *, is_secure: bool) -> Services:
    """Return the methods of all gRPC services.

    Args:
        ailment: Returns the reason why the process is unhealthy, or an empty string.
        is_secure: The connections to the nodes use TLS.
    """
    return {
        "observer.Observer": Observer(relay, cluster, is_secure=is_secure).methods(),
        "peer.Peer": {"Notify": partial(_notify_peers, relay.agents, cluster)},
        "grpc.health.v1.Health": {"Check": partial(_check_health, ailment), "Watch": partial(_watch_health, ailment)},
    }


async def _notify_peers(agents: Agents, cluster: str, _: Proto) -> Replies:
    """Yield all nodes, and then their changes.

    Changes are found by comparing snapshots, so that none is missed during an outage of ipam.
    """
    notification, sent = message_class("peer.ChangeNotification"), dict[str, str]()
    while True:
        peers = {f"{cluster}/{name}": row.ipv4 for name, row in agents.nodes().items()}
        changes = dict.fromkeys(sent.keys() - peers.keys(), "PEER_DELETED")
        changes |= {name: "PEER_UPDATED" if name in sent else "PEER_ADDED" for name, _ in peers.items() - sent.items()}
        addresses, sent = sent | peers, peers
        yield [notification(name=name, address=addresses[name], type=kind) for name, kind in sorted(changes.items())]
        await asyncio.sleep(POLL_SECONDS)


async def _check_health(degraded_reason: Callable[[], str], request: Proto) -> Replies:
    if request.service not in HEALTH_SERVICES:
        raise Unknown("service", request.service)
    yield [_health_reply(degraded_reason, request)]


async def _watch_health(degraded_reason: Callable[[], str], request: Proto) -> Replies:
    sent = None
    while True:
        if (health := _health_reply(degraded_reason, request)) != sent:
            yield [sent := health]
        await asyncio.sleep(POLL_SECONDS)


def _health_reply(degraded: Callable[[], str], request: Proto) -> Proto:
    status = "SERVICE_UNKNOWN" if request.service not in HEALTH_SERVICES else "NOT_SERVING" if degraded() else "SERVING"
    return message_class("grpc.health.v1.HealthCheckResponse")(status=status)
