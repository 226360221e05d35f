"""Compares explanations and diffs with the BPF programs, for random mixtures of policy features.

In each cluster, pods look up names and open connections. The policies then change, and each open
connection sends another segment. tests/cluster/agreement covers Services, Envoy and cilia-dns.
"""

import time
from collections import Counter
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache, partial
from itertools import product
from random import Random

import dns.message
from msgspec import structs

from cilia.abi import maps
from cilia.abi.enums import DropReason, EventKind
from cilia.abi.structs import DNS_EVENT, DnsEvent, HttpProxy
from cilia.contracts.direction import Direction
from cilia.contracts.flows import PolicyVerdict
from cilia.contracts.identities import is_any_pod
from cilia.kernel.datapath.dns_cache import DnsCaches
from cilia.kernel.datapath.ring import RingBuffer
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.simulate.cluster import build_cluster
from laboratory.cluster_policies import ALL_ADDRESSES, ALL_PODS, cluster_policy, egress
from laboratory.cluster_policies import port as port_of
from laboratory.datapath.rig import TC_ACT_SHOT, node
from laboratory.dns.scene import DNS_PROGRAMS, record, response, wire
from tests.bpf.agreement.campaign import Comparison, Difference
from tests.bpf.agreement.draw import NOBODY, OUTSIDERS, STRANGER
from tests.bpf.agreement.features import WEB_PORTS, ZONE, draw_change, draw_mixture
from tests.bpf.agreement.kernel import PODS, SIZES, Kernel, TunnelKernel, build
from tests.property.tier_model import add_tiers

FLOWS_PER_CLUSTER = 150
ENVOY_MAC, OWN_NETNS = bytes.fromhex("02dd00000002"), 0xFFFF_FFFF
DEVICES = {pod.address: pod.device for pod in PODS}
PACKETS = (*(Packet(6, port) for port in (*WEB_PORTS, *WEB_PORTS, 53, 53, 81)), Packet(17, 443), Packet(1, 8))
LOOKUP = Packet(17, 53)
ACK = 0x10
ALLOWED_NAMES = cluster_policy(
    "names",
    egress("Pass", ALL_PODS),
    egress("Accept", {"networks": ["198.51.100.0/24", "192.0.2.0/24"]}, port_of(53, "udp")),
    egress("Accept", ALL_ADDRESSES, port_of(53, "udp")),
    egress("Accept", {"domainNames": ["a.test"]}, port_of(443)),
    egress("Deny", {"networks": ["198.51.100.0/24"]}),
    egress("Accept", {"domainNames": ["a.test", "c.example"]}, port_of(80)),
    egress("Deny", ALL_ADDRESSES),
    priority=1,
)
"""The usual use of ``domainNames``, which random rules rarely form."""


@contextmanager
def _open_node(encrypts):
    variables = {"observes_dns": 1, "is_strict" if encrypts else "is_native": 1}
    with (
        node(pods=PODS, max_entries=SIZES, variables=variables, programs=DNS_PROGRAMS) as made,
        closing((TunnelKernel if encrypts else Kernel).over(made)) as kernel,
        closing(DnsCaches(made.objects)) as caches,
        RingBuffer(made.objects.map_fd(maps.DNS_EVENTS.name), record_size=DNS_EVENT.size, limit=64) as ring,
        made.objects.map(maps.HTTP_PROXY) as link,
    ):
        link.update(0, HttpProxy(made.devices["uplink"], OWN_NETNS, ENVOY_MAC))
        yield kernel, caches, ring


def run_mixtures(seeds, *, encrypts, has_tiers=False):
    """Compare in one cluster for each seed. Return the outcomes, or raise Difference."""
    outcomes = Counter()
    with _open_node(encrypts) as (kernel, caches, ring):
        for seed in seeds:
            caches.sweep(caches.pods())
            caches.release_unused(time.monotonic())
            outcomes.update(Mixture(kernel, seed, encrypts, has_tiers).play(ring, caches))
    return outcomes


class Mixture(Comparison):
    def __init__(self, kernel, seed, encrypts, has_tiers):
        self._pick, self._encrypts = Random(seed), encrypts
        drawn = draw_mixture(self._pick)
        if has_tiers:
            drawn = add_tiers(self._pick, drawn)
            drawn = structs.replace(drawn, policies=(*drawn.policies, ALLOWED_NAMES)) if seed % 4 == 3 else drawn
        super().__init__(kernel, build_cluster(drawn), f"mixture {seed}, {encrypts=}, {has_tiers=}")
        self._parties = [each for each in self._parties if each.address not in (*NOBODY, STRANGER)]
        self._resolver = self._outsider(self._pick.choice(OUTSIDERS))
        self._audited = {self._pick.choice(PODS).address}
        self._evaluator = cache(partial(Evaluator, self._world.engine))
        self._learnt, self._open, self._untrusted = set(), [], []

    def play(self, ring, caches):
        self._kernel.realise(self._world, audited=self._audited)
        pods = [each for each in self._parties if each.is_local]
        yield from (self._look_up(ring, pod, name) for pod, name in product(pods, ZONE))
        pairs = [(one, other) for one, other in product(self._parties, repeat=2) if self.can_send(one, other)]
        weights = [5 if other.address in ZONE.values() else 1 for _, other in pairs]
        for pair in self._pick.choices(pairs, weights, k=FLOWS_PER_CLUSTER):
            yield from self._connect(*pair, self._pick.choice(PACKETS))
        changed = build_cluster(draw_change(self._pick, self._world.description))
        self._kernel.realise(changed, audited=self._audited, keeps_flows=True)
        yield from self._continue_connections(changed)
        caches.sweep(caches.pods())
        yield from (self._reconnect(*each) for each in self._untrusted)

    def can_send(self, source, destination):
        is_tunnelled = self._encrypts and is_any_pod(source.end.peer.identity)
        return source is not destination and (source.is_local or (destination.is_local and not is_tunnelled))

    def _check(self, what, got, said, *details):
        if got != said:
            raise Difference(what, got, said, f"{self._where}: {details}")

    def _send(self, source, destination, *header, **content):
        """Return what happens to a packet, and its events."""
        program, pod = ("from_pod", source) if source.is_local else ("to_pod", destination)
        frame = build(source.address, destination.address, *header, **content)
        ran, events = self._kernel.node.run(program, frame, DEVICES[pod.address]), self._kernel.node.events()
        if any(each.kind == EventKind.DROP and each.reason == DropReason.PROXY_RESET for each in events):
            return "reset", events
        if ran.retval == TC_ACT_SHOT or ran.packet[26:34] != frame[26:34]:
            return "dropped", events
        return "proxied" if ran.packet[:6] == ENVOY_MAC else "forwarded", events

    def _names(self, source, destination):
        return tuple(name for name in ZONE if ZONE[name] == destination.address and (source.name, name) in self._learnt)

    def _explain(self, source, destination, packet):
        """Return the verdicts of ``policy explain`` for the sides that this node evaluates."""
        ends = {Direction.EGRESS: source, Direction.INGRESS: destination}
        evaluator = self._evaluator(
            audited=tuple(direction for direction, end in ends.items() if end.address in self._audited),
            is_unencrypted=not self._encrypts and not (source.is_local and destination.is_local),
        )
        client = replace(source.end, resolvers=((self._resolver.end, LOOKUP),))
        said = evaluator.evaluate(client, replace(destination.end, names=self._names(source, destination)), packet)
        return [side for side, end in zip(said, ends.values(), strict=True) if end.is_local]

    def _look_up(self, ring, pod, name):
        query, port = dns.message.make_query(name, "A"), self._next_port()
        (side,) = self._explain(pod, self._resolver, replace(LOOKUP, query=name))
        ring.drain()
        fate, events = self._send(pod, self._resolver, 17, port, 53, data=wire(query))
        is_audited = any(each.event.audited for each in DnsEvent.unpack_each(ring.drain().records))
        if any(
            rule.requires_authentication for path, rule in self._judge.rules_for(pod.end).rules if path in side.rules
        ):
            is_audited |= any(each.audited for each in events)  # a peer's authentication is reported once for its flow
        self._check("query", (fate == "forwarded", is_audited), (side.allowed, side.audited), name, side)
        if side.allowed:
            self._answer(pod, port, query, name)
            self._learnt.add((pod.name, name))
        return f"query {'audited' if is_audited else fate}"

    def _answer(self, pod, port, query, name):
        self._send(self._resolver, pod, 17, 53, port, data=wire(response(query, record(name, ZONE[name], ttl=999))))

    def _next_port(self):
        return 20_000 + next(self._kernel.ports) % 10_000

    def _connect(self, source, destination, packet):
        if source.is_local and self._judge.has_dns_rule(source.end, destination.end, packet):
            return  # it needs cilia-dns
        sides, header = self._explain(source, destination, packet), (packet.protocol, self._next_port(), packet.port)
        fate, (event, *_) = self._send(source, destination, *header)
        details = source.name, destination.name, self._names(source, destination), str(packet), sides
        said = "proxied" if any(each.proxied for each in sides) else "forwarded"
        self._check("verdict", fate, said if all(each.allowed for each in sides) else "dropped", *details)
        if fate == "dropped":
            side = next(each for each in sides if not each.allowed)
            is_default = event.reason == DropReason.POLICY_DENIED, not event.cookie
            self._check("default deny", is_default, (not side.rules,) * 2, *details)
        else:
            self._check("audit", bool(event.audited), any(each.audited for each in sides), *details)
        if fate == "forwarded" and packet.protocol == 6:
            self._send(destination, source, 6, packet.port, header[1], flags=0x12)
            self._open.append((source, destination, packet, header))
        yield f"{fate}{', audited' * (event.audited and fate != 'dropped')}{', with a name' * bool(details[2])}"

    def _preview(self, world):
        """Return an evaluator as ``cilia policy diff`` builds it."""
        engine = world.engine
        policies = world.policies.values()
        options = replace(engine.options, mode=engine.mode, peer_clusters=engine.home.peers)
        nodes = None if self._encrypts else {each.flow_end.labels: {"here"} for each in self._parties if each.is_local}
        return FlowEvaluator(policies, options, engine.services.parts, audit=engine.audit, unencrypted_nodes=nodes)

    def _loses_resolver(self, source, changed):
        """Return True if the resolver's later answers do not count for a pod's domainNames."""
        parties = {each.address: each.end for each in Comparison(self._kernel, changed, self._where)._parties}
        client, server = parties[source.address], parties[self._resolver.address]
        was_trusted = self._judge.is_admin_resolver(source.end, self._resolver.end, LOOKUP)
        return was_trusted and not Evaluator(changed.engine).is_admin_resolver(client, server, LOOKUP)

    def _reconnect(self, source, destination, packet):
        """Check a denial that begins when the answers of a formerly trusted resolver are gone."""
        for name in self._names(source, destination):
            query, port = dns.message.make_query(name, "A"), self._next_port()
            self._send(source, self._resolver, 17, port, 53, data=wire(query))
            self._answer(source, port, query, name)
        fate, _ = self._send(source, destination, packet.protocol, self._next_port(), packet.port)
        self._check("untrusted resolver", fate, "dropped", source.name, destination.name, packet)
        return "dropped after a lookup at an untrusted resolver"

    def _continue_connections(self, changed):
        before, after = self._preview(self._world), self._preview(changed)
        for source, destination, packet, header in self._open:
            if any(
                each.address in self._audited or each.end.is_subject > each.is_local for each in (source, destination)
            ):
                continue  # the record lacks the audit mode of pods, and another node is not here
            names, resolver = self._names(source, destination), self._resolver.flow_end
            server = structs.replace(destination.flow_end, names=names)
            flow = ObservedFlow(source.flow_end, server, packet, PolicyVerdict.ALLOWED, 1, 0, 0, ((resolver, LOOKUP),))
            flow = replace(flow, ip_version=4)  # as the packets have
            queries = [replace(flow, destination=resolver, packet=replace(LOOKUP, query=name)) for name in names]
            if not all(after.has_dns_rule(each) and after.evaluate_recorded(each).allowed for each in queries):
                continue  # the diff describes the time after the cached answers have expired
            diff = compare([flow], before, after)
            if names and diff.newly_denied and self._loses_resolver(source, changed):
                self._untrusted.append((source, destination, packet))
                continue
            fate, _ = self._send(source, destination, *header, flags=ACK)
            said = "dropped" if diff.newly_denied else "reset" if diff.reset else "forwarded"
            is_cut = said == "dropped" and fate == "reset"
            self._check("open connection", fate, fate if is_cut else said, source.name, destination.name, packet, diff)
            yield f"open connection {said}" + "".join(f": {each.reset_reason}" for each in diff.reset)
