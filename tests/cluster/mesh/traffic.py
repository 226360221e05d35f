"""Sends background traffic through a mesh, and checks that exactly the allowed packets arrive."""

import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import cycle
from threading import Event, Thread
from typing import Final

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.pod import Pod
from cilia.kernel.reach.sockets import listen
from laboratory.balancing.clients import ClientPath, Flow, Target, distinct_flow
from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT
from laboratory.wait import block_until
from tests.cluster.mesh.extent import COUNTS
from tests.cluster.mesh.rules import ANY_CLUSTER, clusterwide, in_shop, pods
from tests.cluster.mesh.stage import MeshFixture, Site

PAUSE_SECONDS: Final = 0.01
SINK_PORT: Final = 7000


def guard(stage: MeshFixture) -> None:
    """Put the policies in force that :func:`forbidden_pairs` runs against."""
    stage.everywhere(guard_site)
    stage.converge()


def guard_site(site: Site) -> None:
    clients, webs = ([pods(app, each.name) for each in (site, *site.others)] for app in ("client", "web"))
    vault = {"matchLabels": {"io.kubernetes.pod.namespace": "vault"}}
    site.apply(
        in_shop("web", pods("web"), ingress=[{"fromEndpoints": clients}]),
        in_shop("client", pods("client"), egress=[{"toEndpoints": webs}, {"toEntities": ["world"]}]),
        clusterwide(
            "vault",
            vault,
            ingress=[{"fromEndpoints": [ANY_CLUSTER]}],
            ingressDeny=[{"fromEndpoints": [pods(cluster=site.next.name)]}],
        ),
    )


def forbidden_pairs(stage: MeshFixture) -> Iterator[tuple[Pod, Pod]]:
    """Yield senders and receivers that one rule alone keeps apart."""
    for site in stage:
        yield site.next.web, site.web  # no client
        yield site.next.hidden, site.web  # a client by its labels, which are not exported
        yield site.next.web, site.hidden  # a pod of the denied cluster
        yield site.next.hidden, site.hidden  # likewise, and unknown
        yield site.client, site.next.client  # not the world


def ways(client: Machine, addresses: Iterable[str], port: int = TARGET_PORT) -> list[ClientPath]:
    """Return the ways to some addresses by both protocols."""
    return [ClientPath(client, Target(address, port, protocol)) for address in addresses for protocol in PROTOCOLS]


def between(*sites: Site) -> list[ClientPath]:
    """Return the ways from each cluster's client to each other's web."""
    return [
        way for one in sites for other in sites if one is not other for way in ways(one.client, other.web.addresses)
    ]


class Traffic:
    """Rounds in a thread: a question on each established flow, one on a new flow, and a datagram
    between each forbidden pair. TCP would hide a loss, so each way is taken by UDP too.
    """

    def __init__(self, flows: Sequence[Flow], fresh: Sequence[ClientPath], forbidden: Sequence[socket.socket]) -> None:
        self._flows, self._forbidden = {flow: flow.ask().backend for flow in flows}, forbidden
        self._fresh = cycle(way for way in fresh if way.target.protocol == "udp")
        self.rounds, self.lost, self.ended = 0, list[str](), Event()

    def run(self) -> None:
        while not self.ended.wait(PAUSE_SECONDS):
            for flow, backend in list(self._flows.items()):
                if self._ask(flow, "questions on established flows") != backend:
                    self.lost.append(
                        f"{time.strftime('%T')} established, {ClientPath(flow.client, flow.target)} at {backend}"
                    )
                    del self._flows[flow]
            if way := next(self._fresh, None):
                self._open(way)
            for opened in self._forbidden:
                with suppress(OSError):  # no way leads there
                    opened.send(b"forbidden")
                    COUNTS["forbidden datagrams sent"] += 1
            self.rounds += 1

    def go_on(self, rounds: int = 20) -> None:
        """Wait for so many more rounds, or for a loss."""
        enough = self.rounds + rounds
        block_until(lambda: self.rounds >= enough or self.lost)

    def _open(self, way: ClientPath) -> None:
        with suppress(OSError), closing(distinct_flow(way)) as flow:
            if self._ask(flow, "new flows"):
                return
        self.lost.append(f"{time.strftime('%T')} new, {way}")

    def _ask(self, flow: Flow, kind: str) -> str:
        COUNTS[kind] += 1
        try:
            return flow.ask().backend
        except OSError:
            return ""


@contextmanager
def steady(stage: MeshFixture, allowed: Sequence[ClientPath], *, also_new: bool = True) -> Iterator[Traffic]:
    """Have traffic during the block, under the policies of :func:`guard`, and judge it after."""
    with ExitStack() as stack:
        pairs = list(forbidden_pairs(stage))
        receivers = {receiver.name: receiver for _, receiver in pairs}
        port = next(_ports)
        sinks = {name: stack.enter_context(listen(pod, port, socket.SOCK_DGRAM)) for name, pod in receivers.items()}
        senders = []
        for sender, address in ((sender, address) for sender, receiver in pairs for address in receiver.addresses):
            senders.append(stack.enter_context(sender.open_socket(socket.SOCK_DGRAM, to=address)))
            senders[-1].connect((address, port))
        flows = [stack.enter_context(closing(distinct_flow(way))) for way in allowed]
        traffic = Traffic(flows, allowed if also_new else (), senders)
        thread = Thread(target=traffic.run, name="traffic")
        thread.start()
        try:
            traffic.go_on()
            yield traffic
            traffic.go_on()
        finally:
            traffic.ended.set()
            thread.join()
        arrived = [f"{source} to {name}" for name, sink in sinks.items() for source in senders_heard(sink)]
    COUNTS.update(
        {"established flows": len(flows), "lost": len(traffic.lost), "forbidden datagrams arrived": len(arrived)}
    )
    assert not traffic.lost, traffic.lost
    assert not arrived, sorted(set(arrived))


def senders_heard(sink: socket.socket) -> list[str]:
    """Return the source of each datagram that waits at a socket."""
    sources = []
    with suppress(BlockingIOError):
        while True:
            sources.append(sink.recvfrom(64)[1][0].removeprefix("::ffff:"))
    return sources


_ports = cycle(range(SINK_PORT, SINK_PORT + 1000))
"""Ports of sinks: blocks may be nested."""
