"""The requests of the soak's clients, with their verdicts and their parts."""

from collections.abc import Callable
from functools import partial
from random import randrange
from typing import NamedTuple

from tests.soak.clients import KeptConnection, curl, echo, get, get_by_name, handshake, resolve
from tests.soak.manifests import (
    ADMIN_ACCEPTED,
    ADMIN_DENIED,
    ADMIN_EDITED,
    EDITED,
    FILTERED,
    GATEWAY,
    MOVED,
    PLAIN,
)
from tests.soak.parts import EDGE, NEXT_HOP, NODES, WEST, between, dns_over_tcp, machine, proxy, replica, through_edge
from tests.soak.servers import FORBIDDEN

NAMES = 20
"""The crawler looks up this many different names."""


class Path(NamedTuple):
    name: str
    allowed: bool | str
    """A verdict, or the switch that decides."""
    request: Callable[[int, float], object]
    """Takes the index of an IP family, and a timeout."""
    parts: frozenset[str] = frozenset()
    pause_seconds: float = 0.4


def _request(site, server, send, sender, *arguments, **options):
    """Return a path's request. It looks the server up each time, because pods are replaced."""

    def request(family, seconds):
        address = (site.addresses.get(server) or site.pods[server].addresses)[family]
        try:
            send(sender, address, *arguments, seconds, **options)
        except Exception as error:
            error.add_note(f"({sender.name} to {address})")
            raise

    return request


def _to_gateway(site, directory, family, seconds):
    """Send a request, and declare an outage if it fails while the router gains a next hop.

    The router then hashes open connections to other nodes. A lost next hop is no such excuse.
    """
    address, router = GATEWAY[family], site.fabric.router
    before = router.next_hops(address)
    try:
        curl(site.east.external_host(), address, site.trusted, seconds, directory)
    except Exception:
        if router.next_hops(address) > before > 0:
            with site.oracle.outage(NEXT_HOP):
                site.journal.note(f"  the router gained a next hop for {address} during a request")
        raise


def visitors_paths(site, node, pod, *, is_friend):
    """Return the paths of a short-lived pod, each with the other nodes that must know the pod."""
    to = partial(_request, site)
    if is_friend:
        remote, egress = between(node, WEST) | {proxy(WEST)}, through_edge(*NODES) | {machine(node)}
        paths = [
            (Path("new pod: to a pod", True, to("api", get, pod, PLAIN), between(node, "node2")), ["node2"]),
            (Path("new pod: to west", True, to("remote", get, pod, FILTERED), remote), [WEST]),
            (Path("new pod: egress", True, to("partner", get, pod, PLAIN), egress), EDGE),
        ]
    else:
        paths = [
            (Path("new foe: denied UDP", False, to("web", echo, pod, 80, prefix=FORBIDDEN)), []),
            (Path("new foe: to west", False, to("remote", handshake, pod, FILTERED)), []),
            (Path("new foe: to a pod", False, to("api", handshake, pod, PLAIN)), []),
        ]
    return [(path, peers) for path, peers in paths if node != WEST or path.name.endswith("to a pod")]


def all_paths(site):
    """Return the paths of the lasting clients."""
    client, stranger, crawler, guest = (site.pods[name] for name in ("client", "stranger", "crawler", "guest"))
    world = site.east.external_host()
    to = partial(_request, site)

    def kept(server, port):
        connections = [site.enter_context(KeptConnection()) for _ in range(2)]
        return lambda family, seconds: to(server, connections[family].get, client, port)(family, seconds)

    def named(send, domain, **options):
        def request(family, seconds):
            to("dns", send, crawler, f"n{randrange(NAMES)}.{domain}", **options)(family, seconds)

        return request

    api, dns, remote = between("node1", "node2"), between("node1", "node3"), between("node1", WEST) | {proxy(WEST)}
    filtered, web, egress = api | {proxy("node2")}, through_edge("node1"), through_edge(*NODES)
    gateway = through_edge(*EDGE) | {*map(replica, EDGE), NEXT_HOP}
    return [
        Path("pod: TCP", True, to("api", get, client, PLAIN), api),
        Path("pod: UDP", True, to("api", echo, client, PLAIN), api, 0.1),
        Path("pod: edited port", "port", to("api", handshake, client, EDITED), api),
        Path("pod: moved denial", False, to("api", handshake, client, MOVED), pause_seconds=0.02),
        Path("pod: stranger", False, to("api", handshake, stranger, FILTERED)),
        Path("Service: TCP", True, to("web", get, client, 80), web),
        Path("Service: UDP", True, to("web", echo, client, 80), web, 0.1),
        Path("Service: denied TCP", False, to("web", handshake, stranger, 80)),
        Path("Service: denied UDP", False, to("web", echo, stranger, 80, prefix=FORBIDDEN)),
        Path("HTTP: allowed", True, to("api", get, client, FILTERED), filtered),
        Path("HTTP: kept connection", True, kept("api", FILTERED), filtered),
        Path("HTTP: edited path", "http", to("api", get, client, FILTERED, directory="/beta"), filtered),
        Path("HTTP: other path", False, to("api", get, client, FILTERED, directory="/admin")),
        Path("DNS: UDP, then egress", True, named(get_by_name, "allowed.test"), dns | egress),
        Path("DNS: TCP", True, named(resolve, "allowed.test", over="tcp"), dns | {dns_over_tcp("node1")}),
        Path("DNS: edited name", "dns", named(resolve, "beta.test"), dns),
        Path("DNS: other name", False, named(resolve, "forbidden.test")),
        Path("DNS: other name by TCP", False, named(resolve, "forbidden.test", over="tcp"), pause_seconds=1),
        Path("DNS: other address", False, to("world", handshake, crawler, PLAIN)),
        Path("Admin: accepted", True, to("api", get, stranger, ADMIN_ACCEPTED), api),
        Path("Admin: edited", "admin", to("api", handshake, client, ADMIN_EDITED), api),
        Path("Admin: denied", False, to("api", handshake, client, ADMIN_DENIED)),
        Path("host: allowed", True, to("node2", get, client, PLAIN), api),
        Path("host: edited port", "host", to("node2", handshake, client, EDITED), api),
        Path("host: stranger", False, to("node2", handshake, stranger, PLAIN)),
        Path("host: world", False, to("node2", handshake, world, PLAIN)),
        Path("gateway: HTTPS", True, partial(_to_gateway, site, "/public"), gateway, 0.7),
        Path("gateway: no route", False, partial(_to_gateway, site, "/admin"), pause_seconds=5),
        Path("egress: masqueraded", True, to("world", get, client, PLAIN)),
        Path("egress: kept connection", True, kept("partner", PLAIN), egress),
        Path("mesh: global Service", True, to("remote-service", get, client, 80), remote),
        Path("mesh: kept connection", True, kept("remote", FILTERED), remote),
        Path("mesh: UDP from west", True, to("api", echo, guest, PLAIN), between(WEST, "node2"), 0.2),
        Path("mesh: other path", False, to("remote", get, client, FILTERED, directory="/admin")),
        Path("mesh: stranger", False, to("remote", handshake, stranger, FILTERED)),
        Path("mesh: label of another cluster", False, to("api", handshake, guest, FILTERED)),
    ]
