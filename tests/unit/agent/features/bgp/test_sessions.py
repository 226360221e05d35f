"""Tests how BGP peering settings are translated into BIRD's configuration."""

from ipaddress import ip_interface

import pytest
from msgspec.structs import replace

from cilia.contracts.announcements import Attributes, Peering, PeerOptions
from cilia.contracts.bgp import Passwords
from cilia.kernel.bird.config import render_config
from services.agent.features.bgp.host import Host
from services.agent.features.bgp.sessions import NoSession, resolve_session

PEERING = Peering("main", "router", 64513, 64512, "192.0.2.1", router_id="192.0.2.2")
HOST = Host({"eth0": (ip_interface("192.0.2.2/24"),), "lo": (ip_interface("10.9.9.9/32"),)}, {6: ("fe80::1", "eth0")})
PASSWORDS = Passwords({"quote": 'a"; include "x', "line": "a\n", "long": "a" * 81, "empty": ""})


def resolve(**fields):
    return resolve_session(replace(PEERING, **fields), HOST, PASSWORDS, ("192.0.2.2",))


def test_user_supplied_names_never_appear_in_bird_config():
    text = '"; } users text'
    session = resolve(instance=text, name=text, peer_config=text, address=f"fd00::1%{text}")
    config = render_config([session], {7: ((text, Attributes()),)})
    assert "users text" not in config
    assert "krt_metric = 7" in config


def test_bgp_peer_gets_only_routes_of_its_peer_config():
    config = render_config([resolve(peer_config="a")], {1: (("a", Attributes()),), 2: (("b", Attributes()),)})
    assert ("krt_metric = 1" in config, "krt_metric = 2" in config) == (True, False)


def test_bgp_session_defaults_are_derived_from_host_network():
    assert resolve().peering.options.families == (4,)
    assert resolve(options=PeerOptions(source_interface="lo")).peering.local_address == "10.9.9.9"
    found = resolve(address="", gateway_family=6)
    assert (found.peering.address, found.interface, found.next_hops) == ("fe80::1", "eth0", ("192.0.2.2",))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *(({"options": PeerOptions(secret=name)}, "the password must have") for name in PASSWORDS.found),
        ({"options": PeerOptions(secret="absent")}, "authSecretRef absent"),
        ({"options": PeerOptions(source_interface="eth9")}, "sourceInterface eth9"),
        ({"options": PeerOptions(families=(6,))}, "no IPv6 address"),
        ({"local_asn": 0}, "no localASN"),
        ({"local_address": "fd00::2"}, "different IP families"),
        ({"address": "", "gateway_family": 4}, "no IPv4 default route"),
    ],
)
def test_incomplete_bgp_peer_config_gets_no_session(fields, reason):
    with pytest.raises(NoSession, match=reason):
        resolve(**fields)


def test_bgp_session_uses_the_link_of_its_route_even_without_a_carrier():
    twins = {"eth0": (ip_interface("192.0.2.2/24"),), "eth1": (ip_interface("192.0.2.3/24"),)}
    host = Host(twins, sources={"192.0.2.1": "192.0.2.3"}, down={"eth1"})
    assert resolve_session(PEERING, host, PASSWORDS, ()).interface == "eth1"
