"""Compares connection records and ``cilia top`` with a packet capture of the same traffic."""

import socket
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from cilia.cli.commands.top import TrafficFrame
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow
from cilia.runtime.net.netns import inside
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.commands.shell import isolate, pings
from tests.cluster.conftest import shared_cluster
from tests.cluster.hubble.follower import following

__all__ = ["shared_cluster"]  # one of the pool: this needs no hubble
pytestmark = pytest.mark.cluster

ETH_P_ALL = 3
PAUSE_SECONDS = 0.3
SLACK_SECONDS = 0.15
"""Time by which the coarse clock of a busy host may be late."""
Counts = dict[tuple[str, str], list[int]]
"""Server's address and protocol -> packets and bytes to it, packets and bytes from it."""


class Capture:
    """Count of the frames between a pod and some addresses."""

    def __init__(self, pod: Pod, addresses: list[str]) -> None:
        with inside(netns_path(pod.network)):
            self._socket = socket.socket(
                socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(ETH_P_ALL)
            )
        pod.sockets.append(self._socket)
        self._addresses = addresses
        self._counts: Counts = defaultdict(lambda: [0, 0, 0, 0])

    def counts(self) -> Counts:
        with suppress(BlockingIOError):
            while frame := self._socket.recv(65_536):
                if frame[12:14] == b"\x08\x00":
                    self._add(len(frame), frame[23], socket.AF_INET, frame[30:34], frame[26:30])
                elif frame[12:14] == b"\x86\xdd":
                    self._add(len(frame), frame[20], socket.AF_INET6, frame[38:54], frame[22:38])
        return self._counts

    def _add(self, size: int, protocol: int, family: int, *ends: bytes) -> None:
        for at, end in zip((0, 2), ends, strict=True):
            if (address := socket.inet_ntop(family, end)) in self._addresses:
                counts = self._counts[address, {1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6"}[protocol]]
                counts[at] += 1
                counts[at + 1] += size


def talk(client: Pod, address: str, tcp: socket.socket, udp: socket.socket) -> float:
    """Have a connection of each protocol; return the seconds that they took."""
    began = time.monotonic()
    with (
        client.open_socket(socket.SOCK_STREAM, to=address) as stream,
        client.open_socket(socket.SOCK_DGRAM, to=address) as datagrams,
    ):
        for each in (stream, datagrams, tcp, udp):
            each.settimeout(30)
        stream.connect((address, 80))
        datagrams.sendto(bytes(100), (address, 80))
        with tcp.accept()[0] as accepted:
            stream.sendall(bytes(1000))
            accepted.recv(1000)
            time.sleep(PAUSE_SECONDS)
            udp.sendto(bytes(7), udp.recvfrom(100)[1])
            datagrams.recv(7)
        assert not stream.recv(1)
    pings(client, address, "-W", "30")
    return time.monotonic() - began


def counts_of(records: list[Flow], node: str) -> Counts:
    return {
        (each.destination, each.protocol): [totals.packets, totals.bytes, totals.reply_packets, totals.reply_bytes]
        for each in records
        if each.node == node and (totals := each.totals) and totals.has_ended == (each.protocol == "tcp")
    }


def sums_of(frames: list[TrafficFrame], peer: str) -> list[int]:
    rows = [
        (frame.seconds, row) for frame in frames for row in frame.rows if (row.name, row.peer) == ("shop/metered", peer)
    ]
    return [round(sum(seconds * getattr(row, name) for seconds, row in rows)) for name in ("flows", "drops", "bytes")]


def test_connection_statistics_and_top_command_match_packet_capture(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    # No other test uses this name: their connections may end, and be recorded, during this one.
    web, near = (cluster.pod("node1", "shop", name, {"app": name}) for name in ("metered-1", "near"))
    far, vault = (cluster.pod("node2", "shop", name, {"app": name}) for name in ("far", "vault"))
    policies.apply(isolate("vault"))
    servers = {address: pod for pod in (near, far) for address in pod.addresses}
    listeners = {pod.name: (pod.listen(80), pod.listen(80, socket.SOCK_DGRAM)) for pod in (near, far)}
    capture = Capture(web, [*servers])
    with (
        following(
            cluster, "observe --type record --from-pod shop/metered --not --pod shop/vault", Flow, tmp_path
        ) as records,
        following(cluster, "top --by pair --interval 1 -n shop", TrafficFrame, tmp_path) as top,
    ):
        assert not pings(web, vault.ipv4)
        took = {}
        for address, pod in servers.items():
            took[address] = talk(web, address, *listeners[pod.name])
            capture.counts()  # before its buffer is full

        def captured(pod: Pod) -> Counts:
            return {key: counts for key, counts in capture.counts().items() if key[0] in pod.addresses}

        def expected(pod: Pod) -> list[int]:
            return [6, 0, sum(counts[1] + counts[3] for counts in captured(pod).values())]

        assert len(capture.counts()) == 12
        block_until(lambda: counts_of(records.items(), "node1") == capture.counts())
        block_until(lambda: counts_of(records.items(), "node2") == captured(far))
        block_until(lambda: all(sums_of(top.items(), pod.name) == expected(pod) for pod in (near, far)))
        assert sums_of(top.items(), vault.name) == [0, 1, 0]
    connections = defaultdict(list)
    for each in records.items():
        connections[each.node, each.destination, each.protocol].append(each)
    for (node, address, protocol), told in connections.items():
        last, server = told[-1], servers[address]
        assert last.totals is not None
        assert sum(each.bytes for each in told) == last.totals.bytes + last.totals.reply_bytes
        assert (last.source_endpoint, last.destination_endpoint) == (web.name, server.name)
        assert last.direction is (Direction.INGRESS if node == server.node else Direction.EGRESS)
        assert last.destination_port == {"icmp": 8, "icmpv6": 128}.get(protocol, 80)
        assert last.flags == (["FIN", "SYN", "PSH", "ACK"] if protocol == "tcp" else [])
        least = 0 if "icmp" in protocol else PAUSE_SECONDS
        assert least - SLACK_SECONDS <= last.totals.duration_ms / 1000 <= took[address] + SLACK_SECONDS
