"""Tests that ``cilia trace``, with real bcc, shows only the chosen pod's drops and their
location.
"""

import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.kernel_drops import KernelDrop
from cilia.runtime.net.readiness import readable
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.commands.shell import isolate, pings
from tests.cluster.conftest import shared_cluster
from tests.cluster.hubble.follower import following

__all__ = ["shared_cluster"]  # one of the pool: this needs no hubble
pytestmark = pytest.mark.cluster

FILTER = """table inet own {
    chain in { type filter hook input priority 0; udp dport 7002 drop; }
    chain out { type filter hook output priority 0; udp dport 7003 drop; }
}"""
FLOOD = 20_000


def send(pod: Pod, address: str, port: int, packets: int = 1) -> None:
    with pod.open_socket(socket.SOCK_DGRAM, to=address) as sender, suppress(PermissionError):  # its own filter
        for _ in range(packets):
            sender.sendto(b"x", (address, port))


def test_trace_command_shows_pod_drops_with_reason_and_kernel_function(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    db, neighbour = (cluster.pod("node1", "shop", name, {"app": name}) for name in ("db", "neighbour"))
    web = cluster.pod("node2", "shop", "web", {"app": "web"})
    subprocess.run(
        ("nsenter", f"--net={netns_path(db.network)}", "nft", "-f", "-"), input=FILTER, text=True, check=True
    )
    with following(cluster, "trace shop/db", KernelDrop, tmp_path) as trace:

        def told(port: int, packets: int) -> set[tuple[str, bool, str, str]]:
            def drops() -> list[KernelDrop]:
                return [drop for drop in trace.items() if drop.destination_port == port]

            block_until(lambda: sum(drop.packets for drop in drops()) == packets)
            return {(drop.reason, drop.is_in_pod, drop.source, drop.destination) for drop in drops()}

        send(web, neighbour.ipv4, 7000)
        for address in db.addresses:
            send(web, address, 7001, 3)
        send(web, db.ipv4, 7002)
        send(db, web.ipv6, 7003)
        assert told(7001, 6) == {("NO_SOCKET", True, web.ipv4, db.ipv4), ("NO_SOCKET", True, web.ipv6, db.ipv6)}
        assert all("udp" in drop.function for drop in trace.items() if drop.destination_port == 7001)
        assert told(7002, 1) == {("NETFILTER_DROP", True, web.ipv4, db.ipv4)}
        assert told(7003, 1) == {("NETFILTER_DROP", True, db.ipv6, web.ipv6)}

        policies.apply(f"{isolate('db')}\n---\n{isolate('neighbour')}")
        send(web, neighbour.ipv4, 7000)
        send(web, db.ipv6, 7004)
        send(db, neighbour.ipv4, 7005)
        assert told(7004, 1) == {("TC_INGRESS", False, web.ipv6, db.ipv6)}
        assert told(7005, 1) == {("TC_INGRESS", False, db.ipv4, neighbour.ipv4)}
        assert not pings(web, db.ipv4)
        block_until(lambda: ("icmp", 0) in {(d.protocol, d.destination_port) for d in trace.items() if not d.is_in_pod})
        assert not told(7000, 0), "the neighbour's, in it and at the node"

        before = len(trace.items())
        send(db, "127.0.0.1", 7006, FLOOD)
        block_until(lambda: sum(drop.packets for drop in trace.items()[before:] if drop.reason == "NO_SOCKET") == FLOOD)
        assert any(not drop.protocol for drop in trace.items()[before:]), "most are only counted"

        child = int(subprocess.check_output(("pgrep", "-P", str(trace.process.pid))))
        with open(os.pidfd_open(child), "rb", buffering=0) as ended:
            trace.process.kill()
            assert readable([ended], 60), "bcc goes with the command"
