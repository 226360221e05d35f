"""Assembles the gRPC services of Hubble's API: the observer and two auxiliary services."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from cilia.errors import Unknown
from cilia.hubble.observer import Observer
from cilia.hubble.schema import Proto, message_class
from cilia.hubble.transport import Replies, Services
from cilia.relay.agents import Agents
from cilia.relay.relay import Relay

LOOK_SECONDS: Final = 1.0
CHECKED: Final = ("", "hubble.server.Observer", "observer.Observer", "peer.Peer")
"""Names whose health may be asked for; ``hubble status`` asks for the second."""


def hubble_api(relay: Relay, cluster: str, ailment: Callable[[], str], *, is_secure: bool) -> Services:
    """Return all services.

    Args:
        ailment: Returns why the process can't do its work, or an empty text.
        is_secure: Nodes are reached by TLS.
    """
    return {
        "observer.Observer": Observer(relay, cluster, is_secure=is_secure).methods(),
        "peer.Peer": {"Notify": partial(_notify, relay.agents, cluster)},
        "grpc.health.v1.Health": {"Check": partial(_check, ailment), "Watch": partial(_watch, ailment)},
    }


async def _notify(agents: Agents, cluster: str, _: Proto) -> Replies:
    """Yield the nodes, then their changes: by comparison, so none is missed while ipam is away."""
    notification, told = message_class("peer.ChangeNotification"), dict[str, str]()
    while True:
        peers = {f"{cluster}/{name}": row.ipv4 for name, row in agents.nodes().items()}
        changes = dict.fromkeys(told.keys() - peers.keys(), "PEER_DELETED")
        changes |= {name: "PEER_UPDATED" if name in told else "PEER_ADDED" for name, _ in peers.items() - told.items()}
        addresses, told = told | peers, peers
        yield [notification(name=name, address=addresses[name], type=kind) for name, kind in sorted(changes.items())]
        await asyncio.sleep(LOOK_SECONDS)


async def _check(ailment: Callable[[], str], request: Proto) -> Replies:
    if request.service not in CHECKED:
        raise Unknown("service", request.service)
    yield [_health(ailment, request)]


async def _watch(ailment: Callable[[], str], request: Proto) -> Replies:
    told = None
    while True:
        if (health := _health(ailment, request)) != told:
            yield [told := health]
        await asyncio.sleep(LOOK_SECONDS)


def _health(ailment: Callable[[], str], request: Proto) -> Proto:
    status = "SERVICE_UNKNOWN" if request.service not in CHECKED else "NOT_SERVING" if ailment() else "SERVING"
    return message_class("grpc.health.v1.HealthCheckResponse")(status=status)
