"""Tests how a flow's addresses and IDs are resolved to names of pods, policies and ports."""

import pytest
from msgspec.structs import replace

from cilia.abi.enums import HopBits
from cilia.abi.structs import Event
from cilia.client.flows.descriptions import explain_arguments
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import PodsLocated
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.inspection import Isolation, Isolations
from cilia.contracts.mesh import Cluster
from cilia.contracts.policies import PoliciesNamed
from cilia.contracts.tables import Endpoint, Pool, PrefixRow
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.flows.lookups import NameLookup
from services.agent.core.flows.naming import UnixClock, event_to_flow
from services.agent.core.node.directory import NameDirectory
from services.hubble.web.rows import explain_request
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.core.flows.test_naming import event
from tests.unit.agent.scripted_bus import ScriptedBus

HTTP, DNS = ("http", "TCP", 80), ("dns", "UDP", 53)
DB = Endpoint(NodeName("node2"), EndpointId(9), Identity(301), "10.2.0.5", "fd00:2::5", "shop", "db", (DNS,))
THEIRS = Endpoint(NodeName("b/node2"), EndpointId(9), Identity(0x20100), "172.20.0.5", "", "shop", "db")
CLUSTERS = (Cluster("a", 1, 8, ("10.0.0.0/8",), is_local=True), Cluster("b", 2, 8, ("172.20.0.0/16",)))
OF_B = "k8s:io.cilium.k8s.policy.cluster=b"

WEB = replace(pod(7), named_ports=(HTTP,), ifindex=17, identity=Identity(300))
ISOLATED = Isolations({Identity(301): Isolation(("into db",))}, {Identity(300): Isolation(("out of web",))})


async def lookup(*events: Event) -> NameLookup:
    bus = ScriptedBus(
        identity_locate=lambda _: PodsLocated(
            (DB, THEIRS), {DB.identity: ("k8s:app=db",), THEIRS.identity: ("k8s:app=db", OF_B)}
        ),
        policy_names=lambda _: PoliciesNamed(((0xAB, "NetworkPolicy/shop/web"),)),
        policy_isolation=lambda _: ISOLATED,
    )
    services = iter(("shop/first", "shop/successor"))
    pools = [Pool("10.0.0.0/8", 24)]
    lookup = NameLookup(
        Endpoints([WEB]),
        NameDirectory(bus.as_bus()),
        pools=lambda: pools,
        clusters=lambda: CLUSTERS,
        in_force=lambda _: 1,
        service_at=lambda *_: next(services),
        is_other_node=lambda address: address == pack_ip(ip_to_int("10.2.0.1")),
        backend_at=lambda *_: {80: ("shop/db",)},
        prefixes=lambda: {"192.0.2.0/24": PrefixRow(Identity(1 << 24 | 6))},
    )
    await lookup.fetch_names(events or [event(cookie=0xAB)])
    return lookup


@pytest.mark.parametrize(
    ("address", "seen_as", "expected"),
    [
        (WEB.ipv4, 300, (300, "default/web", WEB.labels)),
        (WEB.ipv4, Reserved.UNKNOWN, (300, "default/web", WEB.labels)),
        (DB.ipv4, Reserved.POD, (301, "shop/db", ("k8s:app=db",))),
        (DB.ipv4, Reserved.UNKNOWN, (301, "shop/db", ("k8s:app=db",))),
        (DB.ipv4, 302, (302, "shop/db", ("k8s:app=db",))),
        ("10.2.0.6", Reserved.POD, (255, "", ("reserved:unassigned",))),
        ("10.1.0.99", Reserved.WORLD_IPV4, (9, "", ("reserved:unassigned",))),
        ("10.1.0.1", Reserved.HOST, (1, "", ("reserved:host",))),
        ("10.2.0.1", Reserved.REMOTE_NODE, (6, "", ("reserved:remote-node",))),
        ("192.0.2.1", 1 << 24 | 5, (1 << 24 | 5, "", ("reserved:world",))),
        ("192.0.2.1", 1 << 24 | 6, (1 << 24 | 6, "", ("reserved:world", "cidr:192.0.2.0/24"))),
        ("198.51.100.1", 1 << 24 | 6, (1 << 24 | 6, "", ("reserved:world",))),
        ("192.0.2.1", Reserved.UNKNOWN, (0, "", ("reserved:unknown",))),
        ("10.2.0.6", Reserved.HEALTH, (4, "", ("reserved:health",))),
        ("10.2.0.6", Reserved.INIT, (5, "", ("reserved:init",))),
        ("10.2.0.6", 0x10100, (0x10100, "", ("reserved:pod",))),
        (THEIRS.ipv4, 0x20100, (0x20100, "shop/db", ("k8s:app=db", OF_B))),
        (THEIRS.ipv4, 0x200FF, (0x20100, "shop/db", ("k8s:app=db", OF_B))),
        (THEIRS.ipv4, Reserved.UNKNOWN, (0x20100, "shop/db", ("k8s:app=db", OF_B))),
        ("172.20.0.6", 0x200FF, (0x200FF, "", (OF_B, "reserved:pod"))),
        ("172.20.0.6", 0x2FFFF, (0x2FFFF, "", (OF_B, "reserved:pod"))),
        ("172.20.0.6", Reserved.UNKNOWN, (0, "", (OF_B, "reserved:pod"))),
        ("172.20.0.1", Reserved.REMOTE_NODE, (6, "", ("reserved:remote-node",))),
    ],
)
async def test_flow_peer_is_resolved_by_address(address: str, seen_as: int, expected: object) -> None:
    seen = event()._replace(destination=pack_ip(ip_to_int(address)), identity=(300, seen_as))
    assert (await lookup(seen)).peer(seen, 1)[:3] == expected


async def test_spoofed_packet_is_attributed_to_real_sender() -> None:
    forged = event(2)._replace(
        source=pack_ip(ip_to_int(DB.ipv4)), identity=(0, 0), endpoint=(0, 0), ifindex=WEB.ifindex
    )
    assert (await lookup(forged)).peer(forged, 0).pod == "default/web"


async def test_default_deny_flow_lists_policies_that_isolate_the_endpoint() -> None:
    reply = event(2, direction=1)._replace(is_reply=1, identity=(301, 300))
    events = (event(2), event(2, direction=1), reply, event(1), event(1, audited=1))
    assert [*map((await lookup(*events)).isolating, events)] == [
        ("into db",),
        ("out of web",),
        ("out of web",),
        (),
        ("into db",),
    ]


async def test_flow_port_names_come_from_local_pod_or_pod_owning_the_ip() -> None:
    names = await lookup()
    assert names.named_ports(event(), 0) == (HTTP,)
    assert names.named_ports(event(), 1) == (DNS,)
    assert names.named_ports(event()._replace(destination=pack_ip(ip_to_int("198.51.100.1"))), 1) == ()


async def test_flow_policy_name_is_resolved_from_datapath_cookie() -> None:
    names = await lookup()
    assert names.policy(0xAB) == "NetworkPolicy/shop/web"
    assert names.policy(0xAC) == "#000000ac"


async def test_service_frontend_lookup_is_cached_per_flow_batch() -> None:
    names, balanced = await lookup(), event()._replace(frontend_port=443)
    assert names.service(balanced) == names.service(balanced._replace(source=bytes(16))) == "shop/first"
    await names.fetch_names([balanced])
    assert names.service(balanced) == "shop/successor"


async def test_local_pods_flow_names_services_of_its_backend_only_if_envoy_may_have_sent_it() -> None:
    services = (await lookup()).backend_services(event())
    assert [services.at((port, 80), False) for port in (40_000, 20_001)] == [(), ("shop/db",)]


async def test_flow_that_the_clients_node_marked_as_direct_names_no_service() -> None:
    assert (await lookup()).backend_services(event()._replace(next_hop=HopBits.DIRECT)) is None


@pytest.mark.parametrize(
    ("address", "identity", "client"),
    [
        ("10.2.0.1", Reserved.WORLD_IPV4, "world-ipv4"),
        ("10.2.0.1", 1 << 24 | 6, "16777222"),
        ("10.2.0.1", Reserved.REMOTE_NODE, "10.2.0.1"),
        ("192.0.2.1", Reserved.WORLD_IPV4, "192.0.2.1"),
    ],
)
async def test_explain_hint_names_a_translated_client_by_its_identity(address: str, identity: int, client: str) -> None:
    seen = event(2, direction=1)._replace(
        source=pack_ip(ip_to_int(address)), identity=(identity, 300), endpoint=(0, 7), ifindex=1
    )
    flow = event_to_flow(seen, DB.node, UnixClock.now(), await lookup(seen))
    question = explain_request(flow)
    assert explain_arguments(flow)[1] == (question and question.source) == client
