"""A gateway with a device that has no Ethernet header, or with IPsec policies."""

import fcntl
import os
import struct
from dataclasses import replace as replace_fields

import pytest
from msgspec.structs import replace
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, EgressFrame, L3Kind
from cilia.abi.structs import Device
from cilia.contracts.egress import GatewayGroup
from cilia.runtime.net.readiness import readable
from laboratory.datapath.packets import error, is_ipv6, tcp, udp
from laboratory.datapath.rig import R, W
from laboratory.wait import block_until
from tests.bpf.egress_nat.network import OWN, source_of
from tests.bpf.egress_nat.test_packets import large, transport
from tests.bpf.host.machine import SECONDS, configure

TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
VPN_IPS = ("10.99.0.1", "fd00:99::1")


class Tun:
    """The gateway's device tun0, which has the routes to the servers."""

    def __init__(self, gateway, descriptor):
        self._gateway, self._descriptor = gateway, descriptor
        self.ifindex = gateway.namespace.ifindex("tun0")

    def capture(self):
        while readable([self._descriptor], SECONDS):
            packet = os.read(self._descriptor, 4096)
            frame = Ether(bytes(12) + {4: b"\x08\x00", 6: b"\x86\xdd"}[packet[0] >> 4] + packet)
            if not frame.payload.dst.startswith("ff"):
                return frame
        raise TimeoutError

    def send(self, frame):
        self._gateway.tunnel(frame)
        return self.capture()

    def inject(self, frame):
        os.write(self._descriptor, frame[14:])

    def reply(self, frame):
        self.inject(frame)
        return self._gateway.world.receive()[1]


@pytest.fixture
def tun(private_gateway, ends):
    gateway = private_gateway
    with gateway.namespace.inside():
        descriptor = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN_NO_PI))
    addresses = (f"address add {VPN_IPS[0]}/24 dev tun0", f"address add {VPN_IPS[1]}/64 dev tun0 nodad")
    configure(gateway.namespace, "link set tun0 up mtu 1320", *addresses, f"route add {ends[1].address} dev tun0")
    made, entry = Tun(gateway, descriptor), Device(bytes(16), bytes(16), DeviceRole.UPLINK, L3Kind.OTHER)
    with gateway.hooks.objects.map(maps.DEVICES) as devices:
        devices.update(made.ifindex, entry)
    gateway.devices = replace_fields(gateway.devices, entries={**gateway.devices.entries, made.ifindex: entry})
    gateway.hooks.close()
    gateway.repair()
    yield made
    os.close(descriptor)


def test_flow_and_its_errors_pass_a_device_without_ethernet_header(private_gateway, tun, ends):
    pod, server = ends
    choices = {"interface": "tun0"}, {"egress_ipv4": VPN_IPS[0]}, {}
    for choice, addresses in zip(choices, (VPN_IPS, VPN_IPS, (private_gateway.address, "2001:db8::11")), strict=True):
        private_gateway.serve(replace(OWN, **choice), families=(4, 6))
        left = tun.send(udp(pod, server, 40000, 99))
        own = source_of(left)
        assert own.address == addresses[is_ipv6(pod)]
        assert transport(left) == transport(udp(own, server, left.sport, 99))
        assert bytes(tun.reply(udp(server, own, 99, left.sport)))[12:] == udp(server, pod, 99, 40000)[12:]

        back = tun.reply(error(server, own, bytes(left)))
        assert (back.payload.dst, back[3].src, back[4].sport) == (pod.address, pod.address, 40000)
        out = tun.send(error(pod, server, udp(server, pod, 99, 40000)))
        assert (out.payload.src, out[3].dst, out[4].dport) == (own.address, own.address, left.sport)

        private_gateway.tunnel(large(pod, server, 40000, 99, 1350))
        assert int.from_bytes(transport(private_gateway.world.receive()[1])[4:8]) == 1320
        tun.inject(large(server, own, 99, left.sport, 1440))
        assert int.from_bytes(transport(tun.capture())[4:8]) == 1450


def test_other_node_cannot_send_a_frame_that_counts_as_translated(private_gateway, tun, ends):
    private_gateway.tunnel(udp(*ends, 40000, 1), GatewayGroup(tun.ifindex), kind=EgressFrame.TRANSLATED)
    assert tun.send(udp(*ends, 40000, 2)).dport == 2


def add_policy(gateway, selector, action="tmpl src 192.0.2.11 dst 192.0.2.2 proto esp mode tunnel"):
    configure(gateway.namespace, f"xfrm policy add {selector} {action}")


def test_ipsec_policy_stops_the_open_and_new_flows_that_it_covers_until_it_is_deleted(private_gateway, ends):
    gateway, (pod, server) = private_gateway, ends
    own = source_of(gateway.send(udp(pod, server, 40000, 1)))
    add_policy(gateway, f"src {own.address} dst {server.address} dir out")
    gateway.serve(OWN)
    for port in (1, 2):
        gateway.tunnel(udp(pod, server, 40000, port))
    gateway.probe(OWN)
    assert gateway.world.receive()[0].kind == EgressFrame.ANSWER
    assert gateway.drops(DropReason.NO_EGRESS_IP) == 2
    configure(gateway.namespace, "xfrm policy flush")
    gateway.serve(OWN)
    assert gateway.send(udp(pod, server, 40000, 3)).dport == 3


@pytest.mark.parametrize("replaces", [False, True], ids=["first", "in place of another"])
def test_ipsec_policy_that_no_agent_has_read_stops_the_gateway(private_gateway, ends, replaces):
    gateway, (pod, server) = private_gateway, ends
    if replaces:
        add_policy(gateway, "dst 10.99.0.0/16 dir out")
        gateway.serve(OWN)
    own = source_of(gateway.send(udp(pod, server, 40000, 1)))
    configure(gateway.namespace, "xfrm policy flush")
    add_policy(gateway, f"src {own.address} dst {server.address} dir out")
    gateway.probe(OWN)
    for port in (1, 2):
        gateway.tunnel(udp(pod, server, 40000, port))
    block_until(lambda: gateway.drops(DropReason.NO_EGRESS_IP) == 2, seconds=3)
    configure(gateway.namespace, "xfrm policy flush")
    assert gateway.send(udp(pod, server, 40000, 3)).dport == 3  # neither data nor an answer came first


def test_only_outbound_policies_that_protect_or_block_the_packets_stop_them(private_gateway):
    gateway, both = private_gateway, f"src {private_gateway.address} dst {W.address}"
    add_policy(gateway, f"src 203.0.113.0/24 dst {W.address} dir out")
    add_policy(gateway, f"src {gateway.address} dst 10.99.0.0/16 dir out")
    add_policy(gateway, "src ::/0 dst ::/0 dir out")
    add_policy(gateway, f"{both} dir in")
    add_policy(gateway, f"{both} dir fwd")
    add_policy(gateway, f"{both} dir out", "action allow")
    add_policy(gateway, "src 0.0.0.0/0 dst 0.0.0.0/0 dir out if_id 7")  # that of an xfrm interface
    gateway.serve(OWN)
    assert gateway.send(tcp(R, W)).payload.src == gateway.address
    add_policy(gateway, f"src 0.0.0.0/0 dst {W.address}/24 dir out", "action block")
    gateway.serve(OWN)
    gateway.tunnel(tcp(R, W))
    gateway.probe(OWN)
    gateway.world.receive()
    assert gateway.drops(DropReason.NO_EGRESS_IP) == 1
