"""Tests that a Service never answers a client behind IPsec in clear text."""

import subprocess
from collections.abc import Iterator

import pytest
from scapy.layers.inet import IP
from scapy.layers.ipsec import ESP, SecurityAssociation

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, L3Kind
from cilia.abi.structs import Device
from cilia.kernel.datapath.features import reads_kernel_context
from cilia.kernel.datapath.links import AttachType, Link
from laboratory.datapath.edge import POD, Edge, got, wired
from laboratory.datapath.rig import NODE, NODE6, mapped
from laboratory.datapath.talk import ROUTERS, UDPS
from tests.bpf.host.machine import configure

TALK = UDPS[0]
STATE = f'xfrm state add src {ROUTERS[0]} dst {NODE} proto esp spi 1 mode tunnel enc cipher_null ""'


@pytest.fixture
def edge() -> Iterator[Edge]:
    with wired(has_overlay=False, reads_ipsec=1, reads_offload=reads_kernel_context(), has_l3_devices=1) as made:
        try:
            configure(made.here.namespace, STATE, "xfrm state flush")
        except subprocess.CalledProcessError:
            pytest.skip("the kernel has no ESP; run python -m tools.kernels --steps ipsec")
        made.renew()
        made.serve(TALK.local)
        yield made


def tunnelled(packet: bytes) -> bytes:
    association = SecurityAssociation(ESP, spi=1, tunnel_header=IP(src=ROUTERS[0], dst=NODE))
    return bytes(association.encrypt(IP(packet)))


def test_client_behind_policy_based_ipsec_is_dropped(edge: Edge) -> None:
    configure(edge.here.namespace, STATE)
    assert edge.from_world(tunnelled(TALK.packet(TALK.client, TALK.frontend))) is DropReason.UNENCRYPTED
    assert got(edge.from_world(TALK.packet(TALK.stranger, TALK.frontend)), POD)


def test_decrypted_client_is_served_only_on_a_device_that_encrypts_the_replies(edge: Edge) -> None:
    here = edge.here
    configure(
        here.namespace,
        "link add ipsec0 up type xfrm if_id 7",
        f"{STATE} if_id 7",
    )
    ifindex = here.namespace.ifindex("ipsec0")
    with here.objects.map(maps.DEVICES) as devices:
        devices.update(ifindex, Device(mapped(NODE), mapped(NODE6), DeviceRole.UPLINK, L3Kind.IPSEC))
    with here.namespace.inside():
        link = Link.attach(here.objects.program("from_uplink"), AttachType.TCX_INGRESS, ifindex)
    with link:
        assert got(edge.from_world(tunnelled(TALK.packet(TALK.client, TALK.frontend))), POD)
        with here.objects.map(maps.DEVICES) as devices:  # like tun or PPP
            devices.update(ifindex, Device(mapped(NODE), mapped(NODE6), DeviceRole.UPLINK, L3Kind.OTHER))
        assert edge.from_world(tunnelled(TALK.packet(TALK.stranger, TALK.frontend))) is DropReason.UNENCRYPTED
