"""Tests DNS rules and toFQDNs of the host with real sockets and a strict rp_filter."""

import fcntl
import socket
import struct
import time
from contextlib import closing
from ipaddress import ip_network
from pathlib import Path

import pytest
from dns.message import from_wire, make_query
from dns.rcode import NXDOMAIN
from scapy.layers.inet import IP, UDP

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DnsOutcome, L3Kind
from cilia.abi.structs import Device, DnsProxy, DnsRequest
from cilia.contracts.host_policy import GuardedFlow
from cilia.runtime.net.readiness import readable
from laboratory.datapath import rig
from laboratory.datapath.namespace import Namespace
from laboratory.datapath.packets import sent, tcp
from laboratory.datapath.rig import EGRESS, INGRESS, NODE, NODE6, W6, A, Pod, W, mapped
from laboratory.dns.scene import dns_rule, open_scene, record, response, to_fqdns, wire
from services.agent.features.host_firewall.maps import FirewallMaps
from tests.bpf.host.machine import CONFIRMED, HOST, SECONDS, configure, open_socket

TARGET = Pod("198.18.0.1", rig.WORLD)
ALLOWED, DENIED = make_query("a.test", "A"), make_query("b.test", "A")
ANSWER = wire(response(ALLOWED, record("a.test", TARGET.address)))
SERVERS = pytest.mark.parametrize(
    ("own", "place", "address"), [(NODE, "world", W.address), (NODE6, "world", W6.address), (NODE, "pod", A.address)]
)
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001


@pytest.fixture(autouse=True)
def scene(machine):
    with open_scene(machine.node, False) as opened:
        machine.reset()  # the scene has emptied the maps
        rig.empty(machine.node.policy)
        opened.enforce(dns_rule("a.test"), to_fqdns("a.test"), pod=CONFIRMED)
        machine.node.allow(A, INGRESS, rig.HOST)
        assert not machine.leaves(tcp(HOST, TARGET, dport=443))
        yield opened


@pytest.fixture(scope="module")
def proxy(loaded_machine):
    """The namespace of a DNS proxy. Only packets that arrive on its link are local."""
    machine, mac = loaded_machine, "02:dd:00:00:00:01"
    with Namespace() as namespace, machine.node.objects.map(maps.DNS_PROXY) as link:
        machine.inside.netlink.link(
            "add", ifname="dns", kind="veth", peer={"ifname": "link0", "net_ns_fd": namespace.fileno()}
        )
        configure(machine.inside, "link set dns up")
        configure(namespace, f"link set link0 address {mac} arp off up")
        for everything, family in (("0.0.0.0/0", socket.AF_INET), ("::/0", socket.AF_INET6)):
            configure(namespace, f"route add {everything} dev link0", f"route add local {everything} dev lo table 9")
            namespace.netlink.rule("add", family=family, iifname="link0", table=9)
        machine.attach("dns", "from_pod")
        link.update(0, DnsProxy(machine.inside.ifindex("dns"), bytes.fromhex(mac.replace(":", ""))))
        yield namespace
        link.update(0, DnsProxy(0, bytes(6)))
        configure(machine.inside, "link delete dns")


@SERVERS
def test_udp_lookup_is_filtered_and_allows_its_address(machine, scene, own, place, address):
    with (
        open_socket(machine.inside, own, 0, socket.SOCK_DGRAM) as client,
        open_socket(getattr(machine, place), address, 53, socket.SOCK_DGRAM) as server,
    ):
        client.connect((address, 53))
        client.send(wire(DENIED))
        assert from_wire(client.recv(512)).rcode() == NXDOMAIN
        client.send(wire(ALLOWED))
        query, sender = server.recvfrom(512)
        server.sendto(ANSWER, sender)
        assert (query, client.recv(512)) == (wire(ALLOWED), ANSWER)
    assert [machine.leaves(tcp(HOST, TARGET, dport=port)) for port in (443, 444)] == [True, False]
    scene.forget()
    machine.node.note_change()
    assert [machine.leaves(tcp(HOST, TARGET, 40000, 443, flags)) for flags in "AS"] == [True, False]


def guard(machine, resolver, name):
    with closing(FirewallMaps(machine.node.objects, names=lambda: [name.encode()])) as written:
        written.write_guards(GuardedFlow("DNS", True, protocol, 53, str(ip_network(resolver))) for protocol in (6, 17))


@pytest.mark.parametrize("server", ["nats", "sixteen-bytes.io", ".".join(["n" * 60] * 4)], ids=len)
def test_dns_rules_restrict_a_guarded_resolver_except_for_the_names_of_servers(machine, server):
    guard(machine, W.address, server)
    names = ["a.test", server.upper(), "b.test", f"x.{server}", f"{server}.x", server[:-1]]
    passed = [each for each in names if machine.leaves(sent(HOST, W, UDP(sport=4000), wire(make_query(each, "A"))))]
    assert passed == names[:2]


def test_guarded_resolver_is_not_filtered_without_a_dns_rule(machine):
    rig.empty(machine.node.policy)
    machine.guard(EGRESS, 17, 53, W.address)
    assert machine.leaves(sent(HOST, W, UDP(sport=4000), wire(DENIED)))


@SERVERS
@pytest.mark.parametrize("is_guarded", [False, True])
def test_tcp_lookup_passes_through_the_proxy(machine, proxy, own, place, address, is_guarded):
    if is_guarded:
        guard(machine, address, "nats")
    with (
        open_socket(proxy, address, 53) as listener,
        open_socket(getattr(machine, place), address, 53) as server,
        open_socket(machine.inside, own) as client,
        open_socket(proxy, own) as upstream,
    ):
        for caller, callee in ((client, listener), (upstream, server)):
            callee.listen()
            caller.connect((address, 53))
            with callee.accept()[0] as accepted:
                accepted.send(b"x")
                assert caller.recv(1) == b"x"

        def inspect(message, is_answer=False):
            request = DnsRequest(
                mapped(own), mapped(address), time.monotonic_ns(), 0, client.getsockname()[1], 53, is_answer, False
            )
            return machine.node.objects.program("inspect_dns").test_run(request.pack() + wire(message)).retval

        assert (inspect(DENIED), inspect(ALLOWED)) == (DnsOutcome.DENIED, DnsOutcome.QUERY)
        assert inspect(make_query("nats", "A")) == (DnsOutcome.QUERY if is_guarded else DnsOutcome.DENIED)
        assert inspect(ANSWER, True) == DnsOutcome.ANSWER
    assert machine.leaves(tcp(HOST, TARGET, dport=443))


@pytest.mark.parametrize("programs", [(), ("from_uplink", "to_uplink")], ids=["ignored", "uplink"])
def test_device_without_ethernet_header_is_filtered(machine, programs):
    server = "203.0.113.53"
    with (
        machine.inside.inside(),
        Path("/dev/net/tun").open("r+b", buffering=0) as tun,
        open_socket(machine.inside, NODE, 4000, socket.SOCK_DGRAM) as client,
        machine.node.objects.map(maps.DEVICES) as devices,
    ):
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN_NO_PI))
        Path("/proc/sys/net/ipv6/conf/tun0/disable_ipv6").write_text("1")
        configure(machine.inside, "link set tun0 up", f"route add {server} dev tun0")
        devices.update(machine.inside.ifindex("tun0"), Device(bytes(16), bytes(16), DeviceRole.UPLINK, L3Kind.OTHER))
        machine.attach("tun0", *programs)
        client.sendto(wire(DENIED), (server, 53))
        assert from_wire(client.recv(512)).rcode() == NXDOMAIN
        client.sendto(wire(ALLOWED), (server, 53))
        assert readable([tun], SECONDS)
        assert tun.read(512)[28:] == wire(ALLOWED)
        for port in (54, 53):
            tun.write(bytes(IP(src=server, dst=NODE) / UDP(sport=port, dport=4000) / ANSWER))
        assert client.recvfrom(512) == (ANSWER, (server, 53))
    assert machine.leaves(tcp(HOST, TARGET, dport=443))
