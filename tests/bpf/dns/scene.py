"""A pod that looks up names and connects to their addresses. dnspython writes the messages."""

import asyncio
import time
from contextlib import closing, contextmanager
from ipaddress import ip_address
from itertools import count
from types import SimpleNamespace

import dns.message
import dns.rrset
from scapy.layers.inet import UDP

from cilia.abi import maps
from cilia.abi.enums import PolicyPrecedence
from cilia.abi.structs import DNS_EVENT, DnsAddress, DnsEvent, DnsName, DnsUse
from cilia.contracts.fqdn import ListFqdns
from cilia.contracts.tables import BY_NAME, DNS_PROTOCOLS, PolicyEntry, PolicyKey
from cilia.datapath.clock import CoarseClock
from cilia.datapath.dns_cache import DnsCaches
from cilia.datapath.ring import RingBuffer
from services.agent.base.address import number as address_number
from services.agent.config import TimeoutConfig
from services.agent.datapath.conntrack.gc import Conntrack
from services.agent.datapath.conntrack.quota import FlowQuota
from services.agent.security.dns.listing import FqdnSubsystem
from services.agent.security.dns.subsystem import DnsSubsystem
from services.agent.security.policy.automaton_maps import AutomatonMaps, automaton_id, entry_for, pack_automaton
from services.agent.security.policy.instructions import AwaitGracePeriod
from services.agent.security.policy.maps import PolicyMaps
from services.agent.security.policy.plan import Change, plan
from tests.bpf.datapath import rig
from tests.bpf.datapath.packets import sent, tcp
from tests.bpf.datapath.rig import TC_ACT_SHOT, WORLD, Pod

COOKIE = 77
ALLOW = PolicyEntry(False, PolicyPrecedence.ALLOW, 5)
DENY = PolicyEntry(True, PolicyPrecedence.DENY, 6)


def dns_rule(*patterns: str, server=0, port=53):
    return {PolicyKey(True, server, protocol, port, 16): patterns for protocol in DNS_PROTOCOLS.values()}


def to_fqdns(*patterns: str, protocol=6, port=443, bits=16):
    return {PolicyKey(True, BY_NAME, protocol, port, bits): patterns}


def plain(entry: PolicyEntry, protocol=0, port=0, peer=0):
    return {PolicyKey(True, peer, protocol, port, 16 if port else 0): entry}


def record(name, *values, ttl=30):
    """Return a CNAME if the value ends with a dot, else addresses."""
    kind = "CNAME" if values[0].endswith(".") else "AAAA" if ":" in values[0] else "A"
    return dns.rrset.from_text(name.rstrip(".") + ".", ttl, "IN", kind, *values)


def response(query, *records):
    answer = dns.message.make_response(query)
    answer.answer += records
    return answer


def wire(message):
    return message if isinstance(message, bytes) else message.to_wire(max_size=65535, want_shuffle=False)


def _older(each, seconds):
    times = {
        name: max(0, getattr(each, name) - seconds) for name in ("expires", "since", "until") if name in each._fields
    }
    times |= {name: -(-getattr(each, name) // 2) for name in each._fields if name.endswith("_ns")}
    if isinstance(each, DnsUse) and each.server.answered:
        times["server"] = each.server._replace(answered=(each.server.answered - seconds) % (1 << 32))
    return each._replace(**times)


class Scene:
    def __init__(self, node, caches, ring, is_ipv6):
        self.node, self.caches, self._ring, self.is_ipv6 = node, caches, ring, is_ipv6
        self.client, self.neighbour, self.server = (rig.A6, rig.B6, rig.W6) if is_ipv6 else (rig.A, rig.B, rig.W)
        self.payload = 62 if is_ipv6 else 42
        self._ports = count(20000)
        self._headers = {}

    def address(self, number):
        return str(ip_address("2001:db8:a::" if self.is_ipv6 else "198.18.0.0") + number)

    def enforce(self, *rules, pod=None):
        """Replace a pod's policy, as the agent does."""
        pod, entries = pod or self.client, {key: value for rule in rules for key, value in rule.items()}
        with closing(AutomatonMaps(self.node.objects)) as automata, closing(PolicyMaps(self.node.objects)) as policy:
            for key in filter(lambda key: key.is_about_names, entries):
                names = tuple((pattern, COOKIE) for pattern in sorted(entries[key]))
                automata.write(automaton_id(names), pack_automaton(names))
                entries[key] = entry_for(automaton_id(names))
            change = Change(pod.slot, pod.identity, policy.read()[pod.slot].realised, entries)
            steps = plan([change], policy_epoch=0, free=1024)
            policy.perform([each for each in steps.visible + steps.cleanup if each != AwaitGracePeriod()])

    def run(self, frame, sender):
        """Return the frame that leaves the programs, or None."""
        ran = self.node.run("from_pod" if sender.device else "to_pod", frame, sender.device or self.client.device)
        return None if ran.retval == TC_ACT_SHOT else ran.packet

    def _exchange(self, source, destination, ports, message):
        """The programs do not verify checksums, so headers are reused; scapy is slow."""
        key = source, destination, ports, len(message)
        if key not in self._headers:
            self._headers[key] = sent(source, destination, UDP(sport=ports[0], dport=ports[1]), message)[: self.payload]
        frame = self.run(self._headers[key] + message, source)
        return frame and frame[self.payload :]

    def ask(self, query, port=40000):
        return self._exchange(self.client, self.server, (port, 53), wire(query))

    def answer(self, message, port=40000):
        return self._exchange(self.server, self.client, (53, port), wire(message))

    def may_ask(self, name):
        query = dns.message.make_query(name, "A")
        return self.ask(query) == wire(query)

    def look_up(self, name, *records):
        """Return True if the answer arrives unchanged."""
        query = dns.message.make_query(name, "A")
        assert self.ask(query) == wire(query)
        answer = wire(response(query, *records))
        return self.answer(answer) == answer

    def learn(self, name, *numbers, ttl=30):
        assert self.look_up(name, record(name, *map(self.address, numbers), ttl=ttl))

    def connects(self, number, port=443, *, sport=0, flags="S", pod=None):
        pod, peer = pod or self.client, number if isinstance(number, Pod) else Pod(self.address(number), WORLD)
        return bool(self.run(tcp(pod, peer, sport or next(self._ports), port, flags), pod))

    def records(self):
        return list(self.caches.records(self.node.devices[self.client.device]))

    def forget(self):
        self.caches.sweep(self.caches.pods())
        self.caches.release_unused(time.monotonic())

    def pass_time(self, seconds, *, has_agent=True):
        """Make every record older. The agent, if it runs, has found no flows in that time."""
        for layout, kind in ((maps.DNS_ADDRESSES, DnsAddress), (maps.DNS_NAMES, DnsName), (maps.DNS_USES, DnsUse)):
            with self.node.objects.map(layout) as sets:
                for key, packed in sets.items():
                    sets.update(key, b"".join(_older(each, seconds).pack() for each in kind.unpack_each(packed)))
        self.caches.release_unused(time.monotonic() if has_agent else 0)

    def endpoint(self):
        """Return the client as the agent knows it."""
        ifindex, numbers = self.node.devices[self.client.device], (address_number(self.client.address),)
        return SimpleNamespace(id=1, namespace="shop", full_name="shop/web", ifindex=ifindex, numbers=numbers)

    @contextmanager
    def agent(self, pods=None):
        """Yield the agent's DNS subsystem and conntrack collector."""
        objects = self.node.objects
        kernel = SimpleNamespace(objects=objects, readers=SimpleNamespace(run=asyncio.to_thread))
        with (
            closing(FlowQuota(objects, share=1, sweep_seconds=30)) as quota,
            closing(
                Conntrack(objects, quota, TimeoutConfig(), 30, CoarseClock(objects.program("read_clock")).now)
            ) as gc,
            closing(DnsSubsystem(kernel, pods or [self.endpoint()], gc)) as subsystem,
        ):
            yield subsystem, gc

    def run_agent(self, seconds):
        """Let time pass while the agent sweeps, and all flows stay open."""
        with self.agent() as (_, gc):
            for _ in range(seconds // 30):
                asyncio.run(gc.sweep())
                self.pass_time(30)

    def end_flows(self):
        rig.empty(self.node.flows6 if self.is_ipv6 else self.node.flows)

    def listing(self, **filters):
        with closing(FqdnSubsystem("node1", self.node.objects, [self.endpoint()])) as subsystem:
            return asyncio.run(subsystem.read_page(ListFqdns(**filters)))

    def counted(self, outcome):
        with self.node.objects.per_cpu_map(maps.DNS_METRICS) as counters:
            return counters.lookup(outcome)

    @contextmanager
    def counting(self, outcome, messages=1):
        before = self.counted(outcome)
        yield
        assert self.counted(outcome) - before == messages

    def events(self):
        return list(DnsEvent.unpack_each(self._ring.drain().records))


@contextmanager
def open_scene(node, is_ipv6):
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
