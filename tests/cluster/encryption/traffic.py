"""Marked traffic that counts its losses: numbered datagrams and open TCP connections.

Clients and servers run in a thread, so a test can call the CLI and other blocking functions::

    with capture(cluster) as wire, marked_traffic((client, server)) as traffic:
        encrypt(cluster, "rotate")
        traffic.assert_encrypted(cluster, "node1", "node2")
    assert (traffic.losses(), wire.problems()) == ([], [])
"""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from threading import Event

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import BUFFER_BYTES, SO_RCVBUFFORCE
from laboratory.encryption import through_wireguard
from laboratory.traffic.capture import MARKER, capture
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import NotInTime, block_until, wait_until

PORT = 8080
PAUSE_SECONDS = 0.01
LATE_SECONDS = 10
TCP_MESSAGE = MARKER * 150
"""Longer than two segments, so that a connection stalls if the MTU is wrong."""


@dataclass
class Stream:
    """One flow to an echo server."""

    client: Machine
    address: str
    port: int
    sent: int = 0
    echoed: set[int] = field(default_factory=set)
    errors: list[str] = field(default_factory=list)

    def loss(self):
        """Describe the messages without an echo, and socket errors; empty if there are none."""
        missing = sorted(set(range(self.sent)) - self.echoed)
        name = f"{type(self).__name__} from {self.client.name} to {self.address}"
        text = f"{name}: lost {len(missing)} of {self.sent} {missing[:10]} {self.errors[:3]}"
        return text if missing or self.errors else ""

    @contextmanager
    def recording_errors(self):
        try:
            yield
        except (OSError, EOFError) as error:
            self.errors.append(repr(error))


class Datagrams(Stream):
    async def run(self, ended):
        with self.client.open_socket(socket.SOCK_DGRAM, to=self.address) as opened:
            opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
            opened.connect((self.address, self.port))
            while not ended.is_set() or len(self.echoed) < self.sent:
                if not ended.is_set():
                    with self.recording_errors():
                        self.sent += 1
                        opened.send((self.sent - 1).to_bytes(8) + MARKER)
                await asyncio.sleep(PAUSE_SECONDS)
                with self.recording_errors(), suppress(BlockingIOError):
                    while True:
                        self.echoed.add(int.from_bytes(opened.recv(8)))


class Connection(Stream):
    async def run(self, ended):
        loop = asyncio.get_running_loop()
        with self.client.open_socket(socket.SOCK_STREAM, to=self.address) as opened, self.recording_errors():
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await loop.sock_connect(opened, (self.address, self.port))
            while not ended.is_set():
                self.sent += 1
                await loop.sock_sendall(opened, TCP_MESSAGE)
                awaited = len(TCP_MESSAGE)
                while awaited:
                    if not (part := await loop.sock_recv(opened, awaited)):
                        raise EOFError
                    awaited -= len(part)
                self.echoed.add(self.sent - 1)
                await asyncio.sleep(3 * PAUSE_SECONDS)


@dataclass
class Traffic:
    streams: list[Stream]

    def losses(self):
        """Describe each stream that lost a message or had an error. Call it after the block."""
        return [loss for stream in self.streams if (loss := stream.loss())]

    def wait_for_echoes(self, count=5):
        """Wait until each stream has received the echoes of ``count`` new messages."""
        for stream, first in [(each, each.sent) for each in self.streams]:
            try:
                block_until(lambda: len(stream.echoed & set(range(first, stream.sent))) >= count)  # noqa: B023
            except NotInTime:
                raise AssertionError(f"no echoes from {stream.address}: {self.losses()}") from None

    def wait_for_attempts(self, count=50):
        """Wait until each UDP stream has sent ``count`` more datagrams."""
        goals = [(each, each.sent + count) for each in self.streams if isinstance(each, Datagrams)]
        block_until(lambda: all(stream.sent >= goal for stream, goal in goals))

    def assert_blocked(self):
        """Assert that new datagrams get no echo."""
        firsts = [(each, each.sent) for each in self.streams]
        self.wait_for_attempts()
        answered = [each.address for each, first in firsts if each.echoed & set(range(first, each.sent))]
        assert not answered, f"echoes from {answered}"

    def assert_encrypted(self, cluster, *nodes):
        """Assert that all streams work now, and that the nodes' WireGuard devices count packets."""
        with through_wireguard(cluster, *nodes, packets=10):
            self.wait_for_echoes(10)


@contextmanager
def marked_traffic(*pairs, targets=(), servers=(), kinds=(Datagrams, Connection), is_answered=True):
    """Send marked traffic during the block.

    Args:
        pairs: (client, server). The client sends to PORT of each address of the server.
        targets: Further (client, address, port), such as the frontend of a Service.
        servers: Further machines that echo on PORT, such as its backends.
        is_answered: Wait for echoes before and after the block. Pass False if loss is expected.
    """
    paths = [(client, address, PORT) for client, server in pairs for address in server.addresses]
    traffic, ended = Traffic([kind(*path) for path in (*paths, *targets) for kind in kinds]), Event()
    listeners = {each.network: each for each in (*servers, *(server for _, server in pairs))}

    async def run():
        async with echoing(listeners.values(), tcp=[PORT], udp=[PORT]):
            running = asyncio.gather(*(stream.run(ended) for stream in traffic.streams))
            await wait_until(ended.is_set, seconds=3600)
            with suppress(TimeoutError):
                await asyncio.wait_for(running, LATE_SECONDS if is_answered else 0.1)

    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(asyncio.run, run())
        try:
            if is_answered:
                traffic.wait_for_echoes()
            yield traffic
            if is_answered:
                traffic.wait_for_echoes()
        finally:
            ended.set()
            result.result()


def pods_on(cluster, *nodes, app="echo"):
    """Create one pod on each node."""
    return [cluster.pod(node, "shop", f"{app}-{node}", {"app": app}) for node in nodes]


@contextmanager
def no_clear_text(*clusters):
    """Assert that the underlay carries WireGuard in the block, and no clear text or fragment."""
    with capture(*clusters) as wire:
        yield
    assert not wire.problems(), wire.problems()
    assert wire.wireguard_packets, "the capture saw no WireGuard packet"


@contextmanager
def lossless_traffic(cluster, *pods):
    """Send from the first pod to the others. Nothing may be lost, and it must end up encrypted."""
    with marked_traffic(*((pods[0], server) for server in pods[1:])) as traffic:
        yield traffic
        traffic.assert_encrypted(cluster, *{pod.node for pod in pods})
    assert not traffic.losses(), traffic.losses()


def lossy_traffic(*pairs):
    """Send datagrams during a block in which their path is broken."""
    return marked_traffic(*pairs, kinds=[Datagrams], is_answered=False)
