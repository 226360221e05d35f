"""A pod that looks up names and connects to their addresses. dnspython writes the messages."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from ipaddress import ip_address
from itertools import count
from types import SimpleNamespace
from typing import Any

import dns.message
import dns.rrset
from dns.message import Message
from dns.rrset import RRset
from scapy.layers.inet import UDP

from cilia.abi import maps
from cilia.abi.enums import PolicyPrecedence
from cilia.abi.structs import DNS_EVENT, DnsAddress, DnsEvent, DnsName, DnsUse
from cilia.contracts.fqdn import ListFqdns
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import BY_NAME, DNS_PROTOCOLS, PolicyEntry, PolicyKey
from cilia.kernel.datapath.clock import CoarseClock
from cilia.kernel.datapath.dns_cache import DnsCaches
from cilia.kernel.datapath.ring import RingBuffer
from laboratory.datapath import rig
from laboratory.datapath.packets import sent, tcp
from laboratory.datapath.rig import LINK_PROGRAMS, TC_ACT_SHOT, WORLD, Node, Pod
from services.agent.base.address import ip_to_int as address_number
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.conntrack.quota import FlowQuota
from services.agent.core.conntrack.settings import TimeoutConfig
from services.agent.core.policy.automaton_maps import AutomatonMaps, automaton_id, entry_for, pack_automaton
from services.agent.core.policy.instructions import AwaitGracePeriod
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.plan import SlotChange, plan
from services.agent.features.dns.listing import FqdnSubsystem
from services.agent.features.dns.subsystem import DnsSubsystem

Rule = dict[PolicyKey, Any]
"""Each value is a PolicyEntry, or the name patterns from which an entry is compiled."""
COOKIE = 77
DNS_PROGRAMS = LINK_PROGRAMS | {"inspect_dns", "keep_dns_names", "adopts_dns_name"}
"""The programs that a scene runs."""
ALLOW = PolicyEntry(False, PolicyPrecedence.ALLOW, 5)
DENY = PolicyEntry(True, PolicyPrecedence.DENY, 6)


def dns_rule(*patterns: str, server: int = 0, port: int = 53) -> Rule:
    return {PolicyKey(True, Identity(server), protocol, port, 16): patterns for protocol in DNS_PROTOCOLS.values()}


def to_fqdns(*patterns: str, protocol: int = 6, port: int = 443, bits: int = 16) -> Rule:
    return {PolicyKey(True, BY_NAME, protocol, port, bits): patterns}


def plain(entry: PolicyEntry, protocol: int = 0, port: int = 0, peer: int = 0) -> Rule:
    return {PolicyKey(True, Identity(peer), protocol, port, 16 if port else 0): entry}


def record(name: str, *values: str, ttl: int = 30) -> RRset:
    """Return a CNAME if the value ends with a dot, else addresses."""
    kind = "CNAME" if values[0].endswith(".") else "AAAA" if ":" in values[0] else "A"
    return dns.rrset.from_text(name.rstrip(".") + ".", ttl, "IN", kind, *values)


def response(query: Message, *records: RRset) -> Message:
    answer = dns.message.make_response(query)
    answer.answer.extend(records)
    return answer


def wire(message: Message | bytes) -> bytes:
    return message if isinstance(message, bytes) else message.to_wire(max_size=65535, want_shuffle=False)


def _older(each: Any, seconds: int) -> Any:
    times = {
        name: max(0, getattr(each, name) - seconds) for name in ("expires", "since", "until") if name in each._fields
    }
    times |= {name: -(-getattr(each, name) // 2) for name in each._fields if name.endswith("_ns")}
    if isinstance(each, DnsUse) and each.server.answered:
        times["server"] = each.server._replace(answered=(each.server.answered - seconds) % (1 << 32))
    return each._replace(**times)


class Scene:
    """A client pod, a neighbour and a DNS server, in one address family."""

    def __init__(self, node: Node, caches: DnsCaches, ring: RingBuffer, is_ipv6: bool) -> None:
        self.node, self.caches, self._ring, self.is_ipv6 = node, caches, ring, is_ipv6
        self.client, self.neighbour, self.server = (rig.A6, rig.B6, rig.W6) if is_ipv6 else (rig.A, rig.B, rig.W)
        self.payload = 62 if is_ipv6 else 42
        self._ports = count(20000)
        self._headers: dict[object, bytes] = {}

    def address(self, number: int) -> str:
        return str(ip_address("2001:db8:a::" if self.is_ipv6 else "198.18.0.0") + number)

    def enforce(self, *rules: Rule, pod: Pod | None = None) -> None:
        """Replace a pod's policy, as the agent does."""
        pod, entries = pod or self.client, {key: value for rule in rules for key, value in rule.items()}
        with closing(AutomatonMaps(self.node.objects)) as automata, closing(PolicyMaps(self.node.objects)) as policy:
            for key in filter(lambda key: key.is_about_names, entries):
                names = tuple((pattern, COOKIE) for pattern in sorted(entries[key]))
                automata.write(automaton_id(names), pack_automaton(names))
                entries[key] = entry_for(automaton_id(names))
            change = SlotChange(pod.slot, Identity(pod.identity), policy.read()[pod.slot].realised, entries)
            steps = plan([change], policy_epoch=0, free=1024)
            policy.execute([each for each in steps.visible + steps.cleanup if each != AwaitGracePeriod()])

    def run(self, frame: bytes, sender: Pod) -> bytes | None:
        """Return the frame that leaves the programs, or None."""
        ran = self.node.run("from_pod" if sender.device else "to_pod", frame, sender.device or self.client.device)
        return None if ran.retval == TC_ACT_SHOT else ran.packet

    def _exchange(self, source: Pod, destination: Pod, ports: tuple[int, int], message: bytes) -> bytes | None:
        """The programs do not verify checksums, so headers are reused; scapy is slow."""
        key = source, destination, ports, len(message)
        if key not in self._headers:
            self._headers[key] = sent(source, destination, UDP(sport=ports[0], dport=ports[1]), message)[: self.payload]
        frame = self.run(self._headers[key] + message, source)
        return frame and frame[self.payload :]

    def ask(self, query: Message | bytes, port: int = 40000) -> bytes | None:
        return self._exchange(self.client, self.server, (port, 53), wire(query))

    def answer(self, message: Message | bytes, port: int = 40000) -> bytes | None:
        return self._exchange(self.server, self.client, (53, port), wire(message))

    def may_ask(self, name: str) -> bool:
        query = dns.message.make_query(name, "A")
        return self.ask(query) == wire(query)

    def look_up(self, name: str, *records: RRset) -> bool:
        """Return True if the answer arrives unchanged."""
        query = dns.message.make_query(name, "A")
        assert self.ask(query) == wire(query)
        answer = wire(response(query, *records))
        return self.answer(answer) == answer

    def learn(self, name: str, *numbers: int, ttl: int = 30) -> None:
        assert self.look_up(name, record(name, *map(self.address, numbers), ttl=ttl))

    def connects(
        self, number: int | Pod, port: int = 443, *, sport: int = 0, flags: str = "S", pod: Pod | None = None
    ) -> bool:
        pod, peer = pod or self.client, number if isinstance(number, Pod) else Pod(self.address(number), WORLD)
        return bool(self.run(tcp(pod, peer, sport or next(self._ports), port, flags), pod))

    def records(self) -> list[Any]:
        return list(self.caches.records(self.node.devices[self.client.device]))

    def forget(self) -> None:
        self.caches.sweep(self.caches.pods())
        self.caches.release_unused(time.monotonic())

    def pass_time(self, seconds: int, *, has_agent: bool = True) -> None:
        """Make every record older. The agent, if it runs, has found no flows in that time."""
        for layout, kind in ((maps.DNS_ADDRESSES, DnsAddress), (maps.DNS_NAMES, DnsName), (maps.DNS_USES, DnsUse)):
            with self.node.objects.map(layout) as sets:
                for key, packed in sets.items():
                    sets.update(key, b"".join(_older(each, seconds).pack() for each in kind.unpack_each(packed)))
        self.caches.release_unused(time.monotonic() if has_agent else 0)

    def endpoint(self) -> Any:
        """Return the client as the agent knows it."""
        ifindex, numbers = self.node.devices[self.client.device], (address_number(self.client.address),)
        return SimpleNamespace(id=1, namespace="shop", full_name="shop/web", ifindex=ifindex, address_ints=numbers)

    @contextmanager
    def agent(self, pods: Any = None) -> Iterator[tuple[DnsSubsystem, ConntrackGc]]:
        """Yield the agent's DNS subsystem and conntrack collector."""
        objects = self.node.objects
        kernel: Any = SimpleNamespace(objects=objects, readers=SimpleNamespace(run=asyncio.to_thread))
        with (
            closing(FlowQuota(objects, share=1, sweep_seconds=30)) as quota,
            closing(
                ConntrackGc(objects, quota, TimeoutConfig(), 30, CoarseClock(objects.program("read_clock")).now)
            ) as gc,
            closing(DnsSubsystem(kernel, pods or [self.endpoint()], gc)) as subsystem,
        ):
            yield subsystem, gc

    def run_agent(self, seconds: int) -> None:
        """Let time pass while the agent sweeps, and all flows stay open."""
        with self.agent() as (_, gc):
            for _ in range(seconds // 30):
                asyncio.run(gc.sweep())
                self.pass_time(30)

    def end_flows(self) -> None:
        flows: Any = self.node.flows6 if self.is_ipv6 else self.node.flows
        rig.empty(flows)

    def listing(self, **filters: Any) -> Any:
        pods: Any = [self.endpoint()]
        with closing(FqdnSubsystem(NodeName("node1"), self.node.objects, pods)) as subsystem:
            return asyncio.run(subsystem.read_page(ListFqdns(**filters)))

    def counted(self, outcome: int) -> int:
        with self.node.objects.per_cpu_map(maps.DNS_METRICS) as counters:
            return counters.lookup(outcome) or 0

    @contextmanager
    def counting(self, outcome: int, messages: int = 1) -> Iterator[None]:
        before = self.counted(outcome)
        yield
        assert self.counted(outcome) - before == messages

    def events(self) -> list[DnsEvent]:
        return list(DnsEvent.unpack_each(self._ring.drain().records))


@contextmanager
def open_scene(node: Node, is_ipv6: bool) -> Iterator[Scene]:
    rig.reset(node)
    rig.populate(node)
    with (
        closing(DnsCaches(node.objects)) as caches,
        RingBuffer(node.objects.map_fd(maps.DNS_EVENTS.name), record_size=DNS_EVENT.size, limit=2048) as ring,
    ):
        scene = Scene(node, caches, ring, is_ipv6)
        scene.forget()
        ring.drain()
        yield scene
