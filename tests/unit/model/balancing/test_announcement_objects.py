"""Parsing of L2 policies and BGP objects."""

import json
import re

import pytest

from cilia.contracts.announcements import Bfd, PeerOptions
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from cilia.model.balancing.warnings import object_warnings
from laboratory.bgp.manifests import (
    ALL_SERVICES,
    POD_NETWORKS,
    advertisement,
    cilium_object,
    cluster_config,
    l2_policy,
    peer,
    peer_config,
)


def parse(manifest):
    return parse_objects(json.dumps(manifest))[0]


def with_communities(**communities):
    return advertisement(POD_NETWORKS | {"attributes": {"communities": communities}})


def test_bgp_peer_defaults_match_cilium():
    spec = parse(cilium_object("BGPPeerConfig", "plain", {})).spec
    assert (spec.options, spec.advertisements) == (PeerOptions((4, 6), 179, "", 90, 30, 120, 1, 0), ())
    options = parse(
        peer_config(gracefulRestart={"enabled": True}, timers={"holdTimeSeconds": 9}, bfd="5x50ms")
    ).spec.options
    assert (options.restart_seconds, options.keepalive_seconds, options.bfd) == (120, 3, Bfd(50, 5))


def test_equivalent_bgp_community_notations_are_deduplicated():
    manifest = with_communities(standard=["65535:65281", "4294967041"], wellKnown=["no-export"], large=["1:2:3"])
    assert parse(manifest).spec.entries[0].attributes.communities == ((1, 2, 3), (65535, 65281))


def test_unquoted_bgp_community_is_not_parsed_as_yaml_base_60_number():
    text = json.dumps(with_communities(standard=["65000:10"])).replace('"65000:10"', "65000:10")
    assert parse_objects(f"---\n{text}")[0].spec.entries[0].attributes.communities == ((65000, 10),)


@pytest.mark.parametrize(
    ("manifest", "path", "reason"),
    [
        (cluster_config(peer(peerAddress="10.0.0.1/32")), "peerAddress", "without a prefix length"),
        (cluster_config(peer(peerAddress='fd00::1%"; }')), "peerAddress", "zone"),
        (cluster_config(peer(peerAddress=None)), "peers[0]", "needs peerAddress or autoDiscovery"),
        (cluster_config(peer(peerASN=1 << 32)), "peerASN", "must be 0 to"),
        (cluster_config(peer(peerAsn=1)), "peerAsn", "peerASN"),
        (cluster_config(peer(name="a\nb")), "name", "printable"),
        (cluster_config(peer(), peer(name="twin")), "peers[1].peerAddress", "duplicate"),
        (cluster_config(bgpInstances=[]), "bgpInstances", "needs an instance"),
        (cluster_config(nodeSelector={"matchLabels": {"rack": None}}), "rack", "no value"),
        (peer_config(timers={"holdTimeSeconds": 9, "keepAliveTimeSeconds": 10}), "keepAliveTimeSeconds", "1 to 9"),
        (peer_config(authSecretRef="../tls/tls.key"), "authSecretRef", "not a valid name"),
        (peer_config(families=[{"afi": "ipv4", "safi": "evpn"}]), "safi", "unicast"),
        (peer_config(bfd="yes"), "[cilia.io/bfd]", "3x300ms"),
        (with_communities(standard=["65536:1"]), "standard[0]", "16-bit"),
        (with_communities(large=["1:2"]), "large[0]", "three"),
        (advertisement({"advertisementType": "Service"}), "service.addresses", "is required"),
        (advertisement(ALL_SERVICES | POD_NETWORKS), "service", "needs advertisementType: Service"),
        (l2_policy(interfaces=["eth("]), "interfaces[0]", "regular expression"),
        (l2_policy(interfaces=["eth[[:digit:]]"]), "interfaces[0]", "regular expression"),
        (l2_policy(interfaces=["((.*)*)*x"]), "interfaces[0]", "too complex"),
        (l2_policy(interfaces=[".?" * 40 + "!"]), "interfaces[0]", "too complex"),
    ],
)
def test_invalid_bgp_or_l2_manifest_error_names_the_field(manifest, path, reason):
    with pytest.raises(BadPolicy, match=re.escape(reason)) as refusal:
        parse(manifest)
    assert refusal.value.path.endswith(path)


@pytest.mark.parametrize(
    ("manifest", "warning"),
    [
        (l2_policy(loadBalancerIPs=False), "announces nothing"),
        (advertisement({"advertisementType": "CiliumPodIPPool"}), "has no selector"),
    ],
)
def test_bgp_or_l2_manifest_field_without_effect_gets_warning(manifest, warning):
    (found,) = object_warnings(parse(manifest))
    assert warning in found
