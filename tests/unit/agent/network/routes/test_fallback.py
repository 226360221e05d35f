"""Routes and settings of native routing between nodes that share no link."""

from dataclasses import replace
from ipaddress import ip_network

import pytest

from cilia.contracts.tables import Node
from cilia.errors import BadConfig
from services.agent.config import Config, NativeFallback, RoutingMode
from services.agent.datapath.loader.datapath import needs_reload, variables
from services.agent.datapath.loader.devices import NodeDevices
from services.agent.lb.balancer.settings import BalancerConfig, Dispatch
from services.agent.network.routes.desired import Abroad, Route
from services.agent.network.routes.reconciler import routes_for
from services.agent.preflight.routing import describe_routing

NET, VXLAN = 3, 4
DEVICES = NodeDevices(2, NET, VXLAN, (5,), 1450, subnets={4: ip_network("192.0.2.0/24"), 6: ip_network("fd00::/64")})
NODES = {
    "me": Node("me", "192.0.2.1", "fd00::1", pod_cidrs=("10.0.1.0/24",)),
    "near": Node("near", "192.0.2.2", "fd00::2", pod_cidrs=("10.0.2.0/24", "fd10:2::/64")),
    "far": Node("far", "198.51.100.3", "fd01::3", pod_cidrs=("10.0.3.0/24", "fd10:3::/64")),
}
DIRECT = {"10.0.2.0/24": Route("192.0.2.2", source="192.0.2.1"), "fd10:2::/64": Route("fd00::2", source="fd00::1")}
OWN = {"10.0.1.0/24": Route("169.254.1.1", NET, onlink=True)}


def native(fallback, **settings):
    settings |= {"routing": RoutingMode.NATIVE, "native_fallback": NativeFallback(fallback)}
    return Config(node="me", ipv4="192.0.2.1", ipv6="fd00::1", **settings)


def routes_with(fallback):
    routes = routes_for(native(fallback), lambda: DEVICES, {4: "10.0.1.1", 6: "fd10:1::1"})
    routes.feed(NODES, ())
    return routes


def by_text(routes):
    return {str(block): route for block, route in routes.items()}


def test_far_blocks_are_left_to_the_host_and_the_own_block_ends_here():
    assert by_text(routes_with("routes").desired) == DIRECT | OWN


def test_only_far_blocks_are_routed_into_the_tunnel():
    assert by_text(routes_with("tunnel").desired) == DIRECT | OWN | {
        "10.0.3.0/24": Route("169.254.1.1", VXLAN, "10.0.1.1", onlink=True),
        "fd10:3::/64": Route("fe80::1", VXLAN, "fd10:1::1", onlink=True),
    }


def test_without_a_fallback_every_node_is_a_gateway():
    assert by_text(routes_with("none").desired) == DIRECT | OWN | {
        "10.0.3.0/24": Route("198.51.100.3", source="192.0.2.1"),
        "fd10:3::/64": Route("fd01::3", source="fd00::1"),
    }


def test_the_own_block_is_not_counted_as_a_route_to_other_nodes():
    assert routes_with("none").count_remote() == 4


@pytest.mark.parametrize("fallback", ["routes", "tunnel"])
def test_a_remote_cluster_gets_only_direct_routes(fallback):
    routes = routes_with(fallback)
    routes.take_changes()
    nodes = {"10.9.0.0/16": None, "10.9.1.0/24": Node("b/n", "192.0.2.9"), "10.9.2.0/24": Node("b/f", "198.51.100.9")}
    routes.set_abroad({ip_network(block): Abroad(node) for block, node in nodes.items()})
    assert by_text(routes.take_changes()) == {"10.9.1.0/24": Route("192.0.2.9", source="192.0.2.1")}


@pytest.mark.parametrize(
    ("fallback", "dispatch", "has_tunnel", "mask"),
    [
        ("none", "option", False, 0),
        ("routes", "option", False, 0),
        ("routes", "tunnel", True, 0),
        ("tunnel", "option", True, 0xFFFFFF00),
    ],
)
def test_the_tunnel_is_used_only_as_the_settings_say(fallback, dispatch, has_tunnel, mask):
    config = native(fallback, balancer=BalancerConfig(dispatch=Dispatch(dispatch)))
    found = variables(config, DEVICES, kernel=(6, 1), nat_entries=64, reads_offload=False)
    assert (config.has_tunnel, found["link_mask"]) == (has_tunnel, mask)


def test_a_new_prefix_length_reloads_the_programs():
    assert needs_reload(DEVICES, replace(DEVICES, subnets={4: ip_network("192.0.2.0/25")}))


def test_wrong_settings_are_refused_by_name():
    with pytest.raises(BadConfig, match=r"native_fallback.*routes.*routing = native"):
        Config(node="me", ipv4="192.0.2.1", native_fallback=NativeFallback.ROUTES)
    with pytest.raises(BadConfig, match=r"error_copies.*-1"):
        BalancerConfig(error_copies=-1)
    with pytest.raises(BadConfig, match=r"entry_networks.*fd00::/64"):
        BalancerConfig(entry_networks=("fd00::/64",))


def test_the_host_check_suggests_a_fallback_to_a_node_without_a_subnet():
    alone = ip_network("192.0.2.1/32")
    assert "native_fallback" in describe_routing(NativeFallback.NONE, alone).advice
    assert not describe_routing(NativeFallback.ROUTES, alone).advice
