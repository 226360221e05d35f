"""Tests that a simulated network partition separates only the chosen parts of a cluster."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import pytest

from cilia.cli.localcluster.cluster import LocalCluster, remove
from cilia.cli.localcluster.layout import HUB_ADDRESS, Layout, netns_path, node_addresses, node_names
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.procfs import start_time
from cilia.cli.localcluster.state import ClusterState, StartedProcess, UnderlayNode
from cilia.cli.localcluster.underlay import create_underlay
from laboratory.partitions import PORTS, Way, partition
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing

SERVICE, PORT = "service/policy-1", PORTS["nats"]
CLIENT = f"""
import socket, sys
server = ("{HUB_ADDRESS}", {PORT})
known = socket.create_connection(server)
known.settimeout(0.5)
for line in sys.stdin:
    try:
        opened = known if line == "known\\n" else socket.create_connection(server, 0.5)
        opened.sendall(b"x")
        print(len(opened.recv(100)) > 0, flush=True)
    except OSError:
        print(False, flush=True)
"""
Ask = Callable[[str], Awaitable[bool]]


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    """Return the links of a cluster, on which nothing runs."""
    layout = Layout(f"parted-{os.getpid()}")
    members = tuple(UnderlayNode(n, *map(str, node_addresses(i))) for i, n in enumerate(node_names(2)))
    try:
        create_underlay(layout, members)
        yield LocalCluster(ClusterState(layout.name, layout.nats, layout.hub, layout.etcd, members))
    finally:
        remove(layout)


def hub(cluster: LocalCluster) -> Machine:
    return Machine(name="hub", ipv4=str(HUB_ADDRESS), network=cluster.layout.hub)


def node(cluster: LocalCluster, number: int) -> Machine:
    return cluster.host(f"node{number}")


@contextmanager
def running_service(cluster: LocalCluster) -> Iterator[Ask]:
    """Run a service that tries the server by the connection that it has, or by a new one."""
    command = ["nsenter", f"--net={netns_path(cluster.layout.hub)}", sys.executable, "-c", CLIENT]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        started = StartedProcess((), cluster.layout.hub, client.pid, start_time(client.pid) or 0)
        cluster.state.processes[SERVICE] = started

        def ask(which: str) -> bool:
            assert client.stdin is not None
            assert client.stdout is not None
            print(which, file=client.stdin, flush=True)
            return client.stdout.readline() == "True\n"

        try:
            yield lambda which: asyncio.to_thread(ask, which)
        finally:
            client.kill()


async def test_network_partition_of_component_blocks_existing_and_new_connections(cluster: LocalCluster) -> None:
    server = hub(cluster)
    async with echoing([server], tcp=[PORT]):
        for way in Way:
            with running_service(cluster) as ask:
                assert await ask("known")
                with partition(cluster, SERVICE, "nats", way):
                    assert not await ask("known")
                    assert not await ask("new")
                    assert await reaches_tcp(server, server.ipv4, PORT), "others are not concerned"
                assert await ask("new")


async def test_network_partition_of_one_agent_does_not_affect_other_nodes(cluster: LocalCluster) -> None:
    server = hub(cluster)
    async with echoing([server], tcp=[PORT]):
        for way in Way:
            with partition(cluster, "agent/node1", "nats", way):
                assert not await reaches_tcp(node(cluster, 1), server.ipv4, PORT)
                assert await reaches_tcp(node(cluster, 2), server.ipv4, PORT)
            assert await reaches_tcp(node(cluster, 1), server.ipv4, PORT)


async def test_network_partition_between_nodes_keeps_control_plane_reachable(cluster: LocalCluster) -> None:
    one, other, server = node(cluster, 1), node(cluster, 2), hub(cluster)
    async with echoing([other, server], tcp=[PORT]):
        for way in Way:
            assert await reaches_tcp(one, other.ipv4, PORT)
            with partition(cluster, "node1", "node2", way):
                assert not await reaches_tcp(one, other.ipv4, PORT)
                assert await reaches_tcp(one, server.ipv4, PORT)
