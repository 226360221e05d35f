"""Writes a generated cluster into a node's BPF maps, using the agent's own code."""

import struct
from contextlib import closing
from dataclasses import dataclass, field
from ipaddress import IPv4Address, ip_network
from itertools import count

from cilia.abi import maps
from cilia.abi.enums import EndpointFlag
from cilia.abi.structs import Ct4Key, Event, Numbering
from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import ICMP_ANSWERS, TRANSPORTS
from cilia.model.policy.engine.rules import Prefix as Network
from cilia.model.policy.simulate.cluster import DescribedCluster
from laboratory.datapath.rig import HOST, NODE, OTHER_NODE, WORLD, Node, Pod, empty
from services.agent.base.address import Prefix, ipv4_to_int, prefix
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.maps import IpcacheMap
from services.agent.core.ipcache.revisions import AddressRevisions
from services.agent.core.policy.automaton_maps import AutomatonMaps, automaton_id, entry_for, pack_automaton
from services.agent.core.policy.instructions import UNREALISED, AwaitGracePeriod, RealisedPolicy
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.peers import distinguished_peers
from services.agent.core.policy.plan import SlotChange, plan, plan_release
from services.agent.features.proxy.listeners import ListenerTable
from services.agent.features.proxy.names import find_combinations, name_lists
from services.agent.features.proxy.overlaps import find_listener_variants
from tests.bpf.agreement.draw import LOCAL_PODS, STRANGER

PODS = tuple(
    Pod(f"10.1.0.{10 + number}", 0, number + 1, 0, bytes((2, 0, 0, 0, 0, number + 1)), f"lxc{number + 1}")
    for number in range(LOCAL_PODS)
)
SIZES = {
    "cilia_ipcache": 64,
    "cilia_endpoints": 32,
    "cilia_policy": 65536,
    "cilia_ct4": 65536,
    "cilia_ct6": 1024,
    "cilia_nat": 1024,
}
FIRST_SOURCE_PORT = 20_000
UNHEARD_OF = Identity(2 << 16 | 9999)
"""Number in the range of b that no identity has."""


@dataclass
class Kernel:
    """The maps of a node, through the agent's writers.

    ``held`` goes from cluster to cluster, as in an agent's life.
    """

    node: Node
    policy: PolicyMaps
    ipcache: IpcacheMap
    revisions: AddressRevisions
    held: dict[int, RealisedPolicy] = field(default_factory=dict)
    policy_epoch: int = 0
    ports: "count[int]" = field(default_factory=lambda: count(FIRST_SOURCE_PORT))

    @classmethod
    def over(cls, node: Node) -> "Kernel":
        """Write the maps of a loaded data plane."""
        revisions = AddressRevisions(node.objects)
        return cls(node, PolicyMaps(node.objects), IpcacheMap(node.objects, revisions), revisions)

    def close(self) -> None:
        """Give the maps back."""
        self.policy.close()
        self.ipcache.close()
        self.revisions.close()

    def realise(self, world: DescribedCluster, *, audited=(), keeps_flows=False) -> None:
        """Bring a cluster into the maps: places of addresses, pods, and each subject's map state by
        a switch. ``audited`` has the addresses of the pods in audit mode.
        """
        if not keeps_flows:
            empty(self.node.flows)
        empty(self.node.endpoints)
        empty(self.node.ipcache)
        slots = self._slots(world)
        told_apart = {peer for each in slots for peer in distinguished_peers(world.engine.map_state(each).items())}
        self.ipcache.write(dict(self._locations(world, told_apart)))
        is_meshed = any(pod.cluster for pod in world.description.pods)
        self.node.objects.map(maps.NUMBERING).update(0, Numbering(1, 16) if is_meshed else Numbering(0, 0))
        for pod in PODS:
            identity = _identity_at(world, pod.address)
            self.node.add_pod(
                pod._replace(identity=identity), slots[identity], EndpointFlag.AUDIT * (pod.address in audited)
            )
        self._switch(world, slots)
        while self.node.events():
            pass

    def _slots(self, world: DescribedCluster) -> dict[Identity, int]:
        identities = dict.fromkeys(_identity_at(world, pod.address) for pod in PODS)
        return {identity: slot for slot, identity in enumerate(identities, 1)}

    def _switch(self, world: DescribedCluster, slots: dict[Identity, int]) -> None:
        with closing(AutomatonMaps(self.node.objects)) as automata:
            for number in automata.ids():
                automata.delete(number)
            changes = [
                SlotChange(slot, identity, self.held.get(slot, UNREALISED), _compile(world, identity, automata))
                for identity, slot in slots.items()
            ]
        planned = plan(changes, policy_epoch=self.policy_epoch, free=self.policy.capacity)
        assert not planned.refused
        self.policy.execute(planned.visible)
        self.policy.execute([step for step in planned.cleanup if not isinstance(step, AwaitGracePeriod)])
        self.held |= planned.after
        self.policy_epoch = planned.policy_epoch
        for slot in self.held.keys() - set(slots.values()):
            gone = plan_release(slot, self.held[slot])
            steps = (*gone.visible, *gone.cleanup)
            self.policy.execute([step for step in steps if not isinstance(step, AwaitGracePeriod)])
            self.held |= gone.after

    def _locations(self, world: DescribedCluster, told_apart: set[Identity]) -> list[tuple[Prefix, Location]]:
        """Return the ipcache: pods, this node, the prefixes that policies name, and the world."""
        found = [(prefix("0.0.0.0/0"), Location(WORLD)), (prefix(f"{STRANGER}/32"), Location(UNHEARD_OF))]
        found += [(prefix(str(each)), Location(world.identity_of(each))) for each in named_prefixes(world)]
        for pod in world.description.pods:
            identity = world.pods[world.description.name_of(pod)]
            if pod.cluster and identity not in told_apart:
                identity = world.find(f"pod of {pod.cluster}").identity
            found += [(prefix(f"{address}/32"), Location(identity)) for address in pod.addresses]
        return [
            *found,
            (prefix(f"{NODE}/32"), Location(HOST)),
            (prefix(f"{OTHER_NODE}/32"), Location(world.find(OTHER_NODE).identity)),
        ]

    def send(self, source: str, destination: str, protocol: int, port: int) -> Event:
        """Have the first packet of a new flow decided; returns what is reported about it."""
        frame = build(source, destination, protocol, next(self.ports) % 40_000 + FIRST_SOURCE_PORT, port)
        local = {pod.address: pod.device for pod in PODS}
        if source in local:
            self.node.run("from_pod", frame, local[source])
        else:
            self.node.run("to_pod", frame, local[destination])
        (event,) = self.node.events()
        if protocol not in (*TRANSPORTS.values(), *ICMP_ANSWERS):  # it has one flow, which is to be decided each time
            ends = sorted(int(IPv4Address(address)) for address in (source, destination))
            self.node.flows.delete_many([Ct4Key((ends[0], ends[1]), (0, 0), protocol)])
        return event


class TunnelKernel(Kernel):
    """Remote pods are behind the tunnel, and have an identity only if an agent would subscribe."""

    def _locations(self, world, told_apart):
        ours = {world.pods[world.description.name_of(pod)] for pod in world.description.pods if not pod.cluster}
        for network, found in super()._locations(world, told_apart):
            identity = Reserved.POD if found.identity in ours - told_apart else found.identity
            tunnel = ipv4_to_int(OTHER_NODE) if is_any_pod(identity) else 0
            yield network, found._replace(identity=identity, tunnel=tunnel)


def _compile(world: DescribedCluster, subject: Identity, automata: AutomatonMaps):
    """Return a subject's entries as the kernel has them, and write the automata that they need."""
    rows = world.engine.map_state(subject)
    lists = {name_lists(row.layer7) for row in rows.values() if row.layer7}
    combinations = {each: find_combinations(each) for each in lists}
    redirects = ListenerTable().assign(subject, rows, combinations, find_listener_variants(rows))
    patterns = {automaton_id(names): pack_automaton(names) for names in {row.names for row in rows.values()} if names}
    for number, packed in (patterns | redirects.automata).items():
        automata.write(number, packed)
    return {
        key: entry_for(automaton_id(row.names)) if row.names else row for key, row in rows.items()
    } | redirects.entries


def named_prefixes(world: DescribedCluster) -> set[Network]:
    """Return the prefixes that have an identity of their own."""
    found = {each for policy in world.policies.values() for each in policy.prefixes}
    return {each for each in found if each.prefixlen}


def _identity_at(world: DescribedCluster, address: str) -> Identity:
    for pod in world.description.pods:
        if address in pod.addresses:
            return world.pods[f"{pod.namespace}/{pod.name}"]
    return world.identity_of(ip_network(address))


def build(source: str, destination: str, protocol: int, source_port: int, port: int, *, flags=0x02, data=b"") -> bytes:
    """Return a frame, by default a flow's first; the programs ignore its checksums."""
    match protocol:
        case 6:
            payload = struct.pack(">HHIIBBHHH", source_port, port, 1, 0, 0x50, flags, 64240, 0, 0)
        case 17 | 132:
            payload = struct.pack(">HHHH", source_port, port, 8 + len(data), 0)
        case 1:
            payload = struct.pack(">BBHHH", port, 0, 0, source_port, 1)
        case _:
            payload = b""
    payload += data or bytes(16)
    ends = IPv4Address(source).packed + IPv4Address(destination).packed
    head = struct.pack(">BBHHHBBH", 0x45, 0, 20 + len(payload), 0, 0x4000, 64, protocol, 0)
    mac = next((pod.mac for pod in PODS if pod.address == source), bytes(6))
    return bytes.fromhex("020000000099") + mac + b"\x08\0" + head + ends + payload
