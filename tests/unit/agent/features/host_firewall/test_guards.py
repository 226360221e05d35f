"""Tests the guarded flows of each kind of installation, and the facts from which they follow."""

import asyncio
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from cilia.bus import Bus, BusConfig
from cilia.contracts.announcements import Bfd, Peering, PeerOptions
from cilia.contracts.host_policy import PeerClass, find_guard
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import Cluster
from cilia.contracts.node_addresses import API_SERVICE
from cilia.contracts.servers import Servers
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.kernel.bird.config import Session
from cilia.runtime.errors import BadConfig
from services.agent.base.address import ip_to_int
from services.agent.base.config import Config
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.host_firewall import surroundings
from services.agent.features.host_firewall.connections import probe_servers
from services.agent.features.host_firewall.guards import Server, Surroundings, guarded_flows
from services.agent.features.host_firewall.probation import Probation
from services.agent.features.host_firewall.saved import Saved, read_saved, saved_file, write_saved
from services.agent.features.host_firewall.surroundings import SurroundingsWatch, read_resolvers


class Node:
    def __init__(self, subnet: str = "10.0.0.0/24", **settings: Any) -> None:
        self.config = Config(node=NodeName("node1"), ipv4="10.0.0.1", **settings)
        self.bus = SimpleNamespace(connected=True, announced_servers=[])
        self.watch = SurroundingsWatch(self.config, cast(Bus, self.bus), Surroundings(subnets=(subnet,)))
        self.watch.set_own_addresses(frozenset({ip_to_int("10.0.0.1")}))

    def guards(self, flow: str) -> bool:
        """Return True if a flow such as ``to nodes tcp 80`` is guarded."""
        direction, peer, protocol, port = flow.split()
        classes = {each for each in PeerClass if each == peer}
        found = find_guard(
            guarded_flows(self.config, self.watch.current),
            egress=direction == "to",
            protocol={"tcp": 6, "udp": 17}[protocol],
            port=int(port),
            address="" if classes else peer,
            classes=classes,
        )
        return found is not None

    def check(self, guarded: str, deniable: str) -> None:
        assert [each for each in guarded.split(",") if not self.guards(each)] == []
        assert [each for each in deniable.split(",") if self.guards(each)] == []

    def list_api_servers(self, port: int, *addresses: str) -> None:
        service = Service(1, 1, ServiceType.CLUSTER_IP, (ServicePort("https", 6, 443),), ("10.96.0.1",))
        backends = {BackendKey(API_SERVICE, each, (port,)): Backend(1) for each in addresses}
        self.watch.set_service(API_SERVICE, None, ServiceView(service, backends))


async def test_servers_are_guarded_between_members_but_not_for_pods_or_the_world() -> None:
    node = Node(nats=BusConfig(urls=("nats://10.1.0.1",)), host_admin_networks=("10.9.0.0/16",))
    node.bus.announced_servers = ["10.2.0.1:4222"]
    await node.watch.refresh()
    node.check(
        "to 10.1.0.1 tcp 4222, from 10.2.0.1 tcp 2380, from nodes tcp 6222, from 10.9.0.7 tcp 22, to local-pods tcp 1",
        "from pods tcp 2379, from 192.0.2.1 tcp 4222, from nodes tcp 22, from 10.9.0.7 tcp 2379, to pods tcp 1",
    )
    node.check("to 10.1.0.1 tcp 4225", "from pods tcp 4225")


def test_new_node_may_join_from_a_private_subnet_or_from_the_join_networks() -> None:
    assert Node().guards("from 10.0.0.9 tcp 4222")
    assert not Node("11.0.0.0/24").guards("from 11.0.0.9 tcp 4222")
    Node(host_join_networks=("11.0.0.0/24",)).check("from 11.0.0.9 tcp 4222", "from 10.0.0.9 tcp 4222")


async def test_guards_follow_the_servers_file(tmp_path: Path) -> None:
    def place(address: str) -> None:
        servers = Servers(epoch="a", nats=(f"nats://{address}:4222",), issuers=(f"{address}:4225",))
        (tmp_path / "new").write_bytes(msgspec.json.encode(servers))
        (tmp_path / "new").rename(tmp_path / "servers")

    place("10.1.0.1")
    node, changed = Node(nats=BusConfig(servers_file=tmp_path / "servers")), asyncio.Event()
    node.bus.on_reconnect = lambda _: None
    node.watch.changed.subscribe(changed.set)
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        loops = [group.create_task(each()) for each in (node.watch.run, node.watch.watch_file)]
        await changed.wait()
        changed.clear()
        place("10.2.0.1")
        await changed.wait()
        for each in loops:
            each.cancel()
    node.check("to 10.2.0.1 tcp 4222, to 10.2.0.1 tcp 4225", "to 10.1.0.1 tcp 4222")


async def test_named_server_stays_guarded_after_a_move_and_a_failed_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = ["10.2.0.1", "10.1.0.1"]

    async def look_up(*_: object, **__: object) -> list[tuple[Any, ...]]:
        assert node.guards("to 10.5.0.53 udp 53")
        if not answers:
            raise socket.gaierror
        return [(0, 0, 0, "", (answers.pop(), 0))]

    monkeypatch.setattr(asyncio, "get_running_loop", lambda: SimpleNamespace(getaddrinfo=look_up))
    monkeypatch.setattr(surroundings, "read_resolvers", lambda: ("10.5.0.53",))
    node = Node(nats=BusConfig(urls=("wss://bus.example",)))
    for _ in range(3):
        await node.watch.refresh()
    monkeypatch.undo()
    node.check("to 10.1.0.1 tcp 443, to 10.2.0.1 tcp 443", "from nodes tcp 443, to 10.5.0.54 udp 53")


def test_api_server_on_this_node_stays_guarded_while_it_restarts() -> None:
    node = Node()
    for listed in (["10.0.0.1", "10.1.0.2"], ["10.1.0.2"], []):
        node.list_api_servers(6443, *listed)
        node.check(
            "from pods tcp 6443, to nodes tcp 6443, to nodes tcp 10250, from 10.1.0.2 tcp 10250, to 10.96.0.1 tcp 443",
            "from 192.0.2.1 tcp 6443, from pods tcp 10250",
        )


def test_managed_api_server_opens_no_https_port_on_nodes() -> None:
    node = Node()
    node.list_api_servers(443, "10.7.0.1")
    node.check("to 10.7.0.1 tcp 443, from 10.7.0.1 tcp 10250", "from nodes tcp 443, to nodes tcp 443")


def test_routers_and_remote_clusters_are_guarded_only_on_their_ports() -> None:
    node = Node()
    node.watch.set_sessions([Session(Peering("a", "b", 1, 2, "fe80::1", options=PeerOptions(bfd=Bfd())))])
    node.watch.set_clusters({"west": Cluster("west", 2, 8, node_networks=("10.8.0.0/16",))})
    node.check(
        "to fe80::1 tcp 179, from fe80::1 tcp 10179, from fe80::1 udp 3784, from 10.8.0.1 tcp 2378",
        "to fe80::2 tcp 179, from 10.8.0.1 tcp 4222",
    )


def test_resolver_file_may_have_comments_and_invalid_lines(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"#nameserver 10.0.0.1\nnameserver\nnameserver x\xff\nnameserver\t10.0.0.2 # b\r\n")
    assert read_resolvers([tmp_path / "missing", tmp_path / "a"]) == ("10.0.0.2",)


async def test_probe_needs_one_server_of_each_name() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        up, down = listening.getsockname(), closed.getsockname()
        errors = await probe_servers([Server("a", *down), Server("a", *up), Server("b", *down)])
    assert not errors["a"]
    assert f"127.0.0.1:{down[1]}" in errors["b"]


@pytest.mark.parametrize("damage", [(b"}", b""), (b"10.1.0.1", b"x"), (b"4222", b"99999"), (b'med":0', b'med":7')])
def test_damaged_state_file_is_set_aside(tmp_path: Path, damage: tuple[bytes, bytes]) -> None:
    config = Node(state_directory=str(tmp_path)).config
    write_saved(config, saved := Saved(Probation(), Surroundings(servers=(Server("NATS", "10.1.0.1", 4222),))))
    assert read_saved(config) == saved
    saved_file(config).write_bytes(saved_file(config).read_bytes().replace(*damage))
    assert read_saved(config) == Saved(Probation(), Surroundings())
    assert not saved_file(config).exists()


@pytest.mark.parametrize(
    ("name", "value"), [("host_servers", "etcd"), ("host_ssh_ports", 0), ("host_admin_networks", "10.0.0.1/8")]
)
def test_invalid_setting_is_refused_by_name(name: str, value: object) -> None:
    settings: dict[str, Any] = {name: (value,)}
    with pytest.raises(BadConfig, match=name):
        Node(**settings)
