"""A node with the agent's egress subsystem. UDP sockets in another namespace are its gateways."""

import asyncio
import math
import socket
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import Mock

from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DropReason, EgressFrame, EgressWire, Hook, Outcome
from cilia.abi.structs import EgressHeader
from cilia.contracts.egress import EgressPolicy, EgressSelector, GatewayGroup, GatewayNode
from cilia.contracts.labels import NAMESPACE
from cilia.kernel.datapath.links import AttachType
from cilia.model.egress.matching import rank_groups, select
from cilia.runtime.concurrency.notify import Signal
from laboratory.datapath import rig
from laboratory.datapath.namespace import Namespace
from laboratory.datapath.packets import tcp
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.core.endpoint.maps import EndpointMap
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.ipcache.revisions import AddressRevisions
from services.agent.features.egress.policies import EgressReport
from services.agent.features.egress.source.subsystem import EgressSource
from services.agent.features.egress.source.wire import VXLAN_HEADER
from tests.bpf.datapath.test_traffic import attach, move

NODES = {"one": rig.OTHER_NODE, "two": "192.0.2.3", "other": "192.0.2.4"}
ADDRESSES = {4: "203.0.113.1", 6: "2001:db8:e::1"}
GROUP, PORT, MTU, MAX_RULES, SECONDS = 0x1234_5678, 8472, 1400, 64, 10.0


def header(kind, group=GROUP):
    return EgressHeader(EgressWire.MAGIC, kind, group).pack()


def policy(*nodes, draining="", announce="", destinations=("0.0.0.0/0", "::/0"), excluded=()):
    gateways = tuple(GatewayNode(each, NODES[each], each == draining) for each in nodes)
    group = GatewayGroup(GROUP, gateways, announce=announce)
    return EgressPolicy("partner", (EgressSelector("app=web"),), destinations, excluded, (group,))


def listed_policy(**fields):
    """Return a policy with two entries. The client prefers that of "one" to that of "two"."""
    base = policy("one", "two", **fields)
    (whole,) = base.groups
    base = replace(base, groups=tuple(GatewayGroup(each) for each in (GROUP, GROUP + 1)))
    ranked = zip(rank_groups(base, record_of(rig.A).full_name), whole.nodes, strict=True)
    return replace(base, groups=tuple(replace(whole, id=group.id, nodes=(node,)) for group, node in ranked))


def record_of(pod, app="web"):
    four, six = (rig.A, rig.A6) if pod.device == rig.A.device else (rig.B, rig.B6)
    unused = dict.fromkeys(("netns", "interface", "host_interface", "mac", "gateway"), "")
    labels = f"k8s:app={app}", f"k8s:{NAMESPACE}=shop"
    own = {"id": pod.id, "identity": pod.identity, "ipv4": four.address, "ipv6": six.address}
    return Pod(namespace="shop", name=f"pod{pod.id}", labels=labels, **own, **unused)


async def until(holds, seconds=SECONDS):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.002)


@contextmanager
def open_network():
    """Pod B has a real stack. Pod A is a packet socket."""
    variables = {"has_egress_gateway": 1, "overlay_mtu": MTU, "trace_ticks": 1 << 20}
    sizes, programs = rig.SIZES | {maps.EGRESS_RULES.name: MAX_RULES}, rig.POD_PROGRAMS | {"from_overlay", "to_pod"}
    with ExitStack() as stack:
        node = stack.enter_context(rig.node(variables=variables, max_entries=sizes, programs=programs))
        far, pod, near = stack.enter_context(Namespace()), stack.enter_context(Namespace()), node.namespace.netlink
        move(node, rig.B, pod, rig.GATEWAY)
        for name in ("beyond", "plxc1"):
            near.link("set", index=node.namespace.ifindex(name), net_ns_fd=far.fileno())
            far.netlink.link("set", index=far.ifindex(name), state="up")
        near.link("set", index=node.devices["overlay"], ifname=VXLAN)
        for index in node.devices.values():
            near.link("set", index=index, state="up")
        near.addr("add", index=node.devices["uplink"], address=rig.NODE, prefixlen=24)
        attach(node, stack, "from_overlay", AttachType.TCX_INGRESS, "overlay")
        attach(node, stack, "from_pod", AttachType.TCX_INGRESS, rig.B.device)
        with far.inside():
            gateways = {name: stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for name in NODES}
        for name, address in NODES.items():
            far.netlink.addr("add", index=far.ifindex("beyond"), address=address, prefixlen=24)
            gateways[name].bind((address, PORT))
        with far.inside():
            capture = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0))
        capture.bind(("plxc1", 3))
        capture.settimeout(SECONDS)
        yield SimpleNamespace(node=node, pod=pod, gateways=gateways, capture=capture)


class Policies:
    """EgressPolicies without the bus."""

    def __init__(self):
        self.changed, self.reporting = Signal(), Signal()
        self.policies, self.is_known, self.is_complete = {}, False, False

    def select(self, labels, pod):
        return select(self.policies.values(), labels, {}, pod)


class Site:
    def __init__(self, network, scene):
        self.network, self.node, self.client, self.server = network, network.node, scene.client, scene.server
        self.family = 6 if scene.is_ipv6 else 4
        self.pods, self.dead, self.received = Endpoints([record_of(rig.A), record_of(rig.B)]), set(), []
        self.unserved = set()
        self._stack, self._tasks = ExitStack(), []

    def start(self, *saved):
        objects, self.policies = self.node.objects, Policies()
        if saved:
            self.publish(*saved, is_complete=False)
        revisions = self._stack.enter_context(closing(AddressRevisions(objects)))
        table = self._stack.enter_context(closing(EndpointMap(objects, revisions)))
        kernel = Mock(objects=objects, readers=SimpleNamespace(run=asyncio.to_thread))
        self.prefixes = Mock(wait_until=lambda holds: until(holds, math.inf), complete=False)
        node, endpoints = Mock(tables=Mock(prefixes=self.prefixes)), Mock(endpoints=self.pods, table=table)
        with self.node.namespace.inside():
            self.agent = EgressSource(Mock(ipv4=rig.NODE, vxlan_port=PORT), kernel, node, endpoints, self.policies)
        self._stack.callback(self.agent.close)
        self._tasks = [asyncio.create_task(loop()) for loop in self.agent.loops().values()]
        for name, gateway in self.network.gateways.items():
            asyncio.get_running_loop().add_reader(gateway, self._serve, name)
            self._stack.callback(asyncio.get_running_loop().remove_reader, gateway)

    async def stop(self):
        for task in self._tasks:
            task.cancel()
        ends = await asyncio.gather(*self._tasks, return_exceptions=True)
        self._stack.close()
        self.pods = Endpoints(self.pods)
        if errors := [each for each in ends if isinstance(each, Exception)]:
            raise ExceptionGroup("a loop of the subsystem failed", errors)

    def _serve(self, name):
        """Handle all waiting frames, so that a slow machine answers a round's probes within it."""
        with suppress(BlockingIOError):
            while True:
                self._handle(name, self.network.gateways[name].recv(2000, socket.MSG_DONTWAIT)[len(VXLAN_HEADER) :])

    def _handle(self, name, frame):
        if frame[4] == EgressFrame.DATA:
            self.received.append((name, Ether(frame)))
            return
        group = int.from_bytes(frame[8:12])
        if name not in self.dead and (name, group) not in self.unserved:
            answer = frame[:26] + b"".join(ip_address(each).packed for each in ADDRESSES.values())
            self.inject(answer, name, EgressFrame.ANSWER, group)

    def inject(self, frame, gateway="one", kind=EgressFrame.REPLY, group=GROUP):
        self.network.gateways[gateway].sendto(VXLAN_HEADER + header(kind, group) + frame[12:], (rig.NODE, PORT))

    def report(self):
        self.policies.reporting.emit(report := EgressReport())
        return report

    def publish(self, *rows, is_complete=True):
        known = self.policies
        known.policies = {row.name: row for row in rows}
        known.is_known, known.is_complete = True, is_complete
        known.changed.emit()

    async def apply(self, *rows, is_complete=True):
        self.publish(*rows, is_complete=is_complete)
        await until(lambda: not self.report().obstacles)

    async def fail(self, *dead):
        """Silence these of the two gateways, and wait until the agent has noticed."""
        self.dead = set(dead)
        alive = {"one", "two"} - self.dead
        await until(lambda: {name for each in self.report().used.values() for name in each.responding} == alive)
        if alive:  # established flows leave a silent gateway only after enough answers of the other
            await until(lambda: not self._keeps_flows_on_a_silent_gateway())

    def _keeps_flows_on_a_silent_gateway(self):
        return any(path.is_silent and path.node == key.node for key, path in self.agent._failover.entries.items())

    def way(self, flags="S", port=40000, to=None):
        return self.way_of(tcp(self.client, to or self.server, port, 80, flags))

    def way_of(self, frame):
        """Return the gateway of a frame of the client, "direct", "reset", or a drop reason."""
        self.node.events()
        ran = self.node.run("from_pod", frame, self.client.device)
        if ran.retval == rig.TC_ACT_SHOT:
            return next(each.reason for each in self.node.events() if each.reason and each.hook == Hook.FROM_POD)
        packet = Ether(ran.packet)
        if not ran.packet.startswith((header(EgressFrame.DATA), header(EgressFrame.DATA, GROUP + 1))):
            return "reset" if TCP in packet and packet[TCP].flags.R else "direct"
        flows = self.node.flows6 if self.family == 6 else self.node.flows
        (node,) = {entry.side[entry.initiator].tunnel for key, entry in flows.items() if packet.sport in key.port}
        return next(name for name, address in NODES.items() if int(ip_address(address)) == node)

    def reply(self, frame, gateway="one", kind=EgressFrame.REPLY):
        """Send a gateway's frame. Return the IP packet that the pod gets, or a drop reason."""

        def counts():
            return {(each, self.node.counted(each, Hook.FROM_OVERLAY)) for each in (Outcome.FORWARDED, *DropReason)}

        before, deadline = counts(), time.monotonic() + SECONDS
        self.inject(frame, gateway, kind)
        while not (changed := counts() - before):
            assert time.monotonic() < deadline
        ((outcome, _),) = changed
        while outcome == Outcome.FORWARDED:
            if (found := self.network.capture.recv(2000))[6:12] == rig.GATEWAY_MAC:
                return found[14:]
        return outcome

    def is_delivered(self, flags="A", gateway="one"):
        frame = tcp(self.server, self.client, 80, 40000, flags)
        return self.reply(frame, gateway) == frame[14:]
