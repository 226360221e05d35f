"""Routes and settings of native routing between nodes that share no link."""

from dataclasses import replace
from ipaddress import ip_network

import pytest

from cilia.contracts.tables import Node
from cilia.runtime.errors import BadConfig
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.datapath import config_variables, needs_reload
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.settings import Dispatch
from services.agent.core.balancer.settings import BalancerConfig
from services.agent.core.routes.desired import RemotePrefix, Route
from services.agent.core.routes.reconciler import routes_for
from services.agent.programs.preflight.network import describe_routing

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


def test_native_routing_can_fall_back_to_host_routes_for_off_link_nodes():
    assert by_text(routes_with("routes").desired) == DIRECT | OWN


def test_native_routing_tunnel_fallback_tunnels_only_off_link_pod_cidrs():
    assert by_text(routes_with("tunnel").desired) == DIRECT | OWN | {
        "10.0.3.0/24": Route("169.254.1.1", VXLAN, "10.0.1.1", onlink=True),
        "fd10:3::/64": Route("fe80::1", VXLAN, "fd10:1::1", onlink=True),
    }


def test_native_routing_without_fallback_uses_every_node_as_direct_next_hop():
    assert by_text(routes_with("none").desired) == DIRECT | OWN | {
        "10.0.3.0/24": Route("198.51.100.3", source="192.0.2.1"),
        "fd10:3::/64": Route("fd01::3", source="fd00::1"),
    }


def test_local_pod_cidr_is_not_counted_as_remote_route():
    assert routes_with("none").count_remote() == 4


@pytest.mark.parametrize("fallback", ["routes", "tunnel"])
def test_native_routing_fallback_adds_only_direct_routes_for_remote_cluster(fallback):
    routes = routes_with(fallback)
    routes.take_changes()
    nodes = {"10.9.0.0/16": None, "10.9.1.0/24": Node("b/n", "192.0.2.9"), "10.9.2.0/24": Node("b/f", "198.51.100.9")}
    routes.set_remote_prefixes({ip_network(block): RemotePrefix(node) for block, node in nodes.items()})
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
def test_tunnel_use_depends_on_routing_and_fallback_settings(fallback, dispatch, has_tunnel, mask):
    config = native(fallback, balancer=BalancerConfig(dispatch=Dispatch(dispatch)))
    found = config_variables(config, DEVICES, has_route_source=False, nat_entries=64, reads_offload=False)
    assert (config.has_tunnel, found["link_mask"]) == (has_tunnel, mask)


def test_node_subnet_prefix_change_reloads_bpf_programs():
    assert needs_reload(DEVICES, replace(DEVICES, subnets={4: ip_network("192.0.2.0/25")}))


def test_invalid_icmp_error_relay_settings_are_rejected():
    with pytest.raises(BadConfig, match=r"native_fallback.*routes.*routing = native"):
        Config(node="me", ipv4="192.0.2.1", native_fallback=NativeFallback.ROUTES)
    with pytest.raises(BadConfig, match=r"error_copies.*-1"):
        BalancerConfig(error_copies=-1)
    with pytest.raises(BadConfig, match=r"entry_networks.*fd00::/64"):
        BalancerConfig(entry_networks=("fd00::/64",))


def test_preflight_check_suggests_routing_fallback_for_node_without_subnet():
    alone = ip_network("192.0.2.1/32")
    assert "native_fallback" in describe_routing(NativeFallback.NONE, alone).advice
    assert not describe_routing(NativeFallback.ROUTES, alone).advice
