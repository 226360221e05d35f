"""Computes the desired entries of cilia_ipcache: each address's identity and node. No I/O.

A remote pod has its own entry only if local policy distinguishes it from other pods
(:mod:`services.agent.core.policy.peers`). Other remote pods match the entry of their node's
address block, which has the generic identity ``Reserved.POD``. Local pods come from the agent
itself, so they are known immediately and during a NATS outage. If two nodes claim an address, as
when a virtual IP moves, the newer claim wins. The local cluster takes precedence over remote
clusters (:mod:`~.remote_clusters`).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence, Set
from functools import lru_cache
from typing import Final

from msgspec.structs import force_setattr

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import NODE_SCOPE, Reserved, is_own_node, is_remote_node
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Node, PodAddresses, PodKey, Pool, PrefixRow, owner_number
from services.agent.base.address import HOST_BITS, MAPPED_BITS, Prefix, ip_to_int, ipv4_to_int, is_ipv4
from services.agent.base.address import prefix as parse_prefix
from services.agent.base.multimap import MultiMap
from services.agent.core.ipcache.blocks import BlockOwners
from services.agent.core.ipcache.closed_blocks import CLOSED, ClosedBlocks
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.pods import KeptPods, RemotePods
from services.agent.core.ipcache.remote_clusters import RemoteClusterEntries
from services.agent.core.node.feed import blocks_of

WORLD_LOCATIONS: Final[Mapping[Prefix, Location]] = {
    Prefix(ip_to_int("0.0.0.0"), MAPPED_BITS): Location(Reserved.WORLD_IPV4),
    Prefix(ip_to_int("::"), 0): Location(Reserved.WORLD_IPV6),
}
"""The default entries, which apply if no longer prefix matches."""
_NODE_IDENTITIES: Final = (Reserved.HOST, Reserved.REMOTE_NODE)
_tunnel_number = lru_cache(maxsize=8192)(ipv4_to_int)
"""Cached, so that all entries of one node share one integer object."""
_shared_identity = lru_cache(maxsize=4096)(int)


class Ipcache:
    """The desired ipcache entries, updated incrementally from table rows.

    Args:
        addresses: Addresses of the node itself.
        tunnels: Whether remote pods are reached through tunnels instead of routes.
    """

    def __init__(self, node: NodeName, *addresses: str, tunnels: bool = True) -> None:
        self._node = node
        self._tunnels = tunnels
        self._nodes: dict[NodeName, Node] = {}
        self._blocks = BlockOwners()
        self._closed = ClosedBlocks()
        self._pods = RemotePods()
        self.kept = KeptPods(self._blocks)
        self._foreign = RemoteClusterEntries()
        self._numbers: Mapping[int, int] = {}
        """Remote pod address -> its endpoint generation, for addresses in this node's flows."""
        self._local: dict[int, Identity] = {}
        self._advertised: Sequence[Prefix] | None = None
        """Networks that the node advertises by BGP; None: pods keep their flags in the kernel."""
        self._hosts = MultiMap[int, NodeName]()
        self._own = dict(WORLD_LOCATIONS)
        self._host_addresses: frozenset[int] = frozenset()
        self._outside: dict[Prefix, Location] = {}
        self._as_host: dict[Prefix, int] = {}
        """Identities that node addresses have for the pods of their own node, unless ``host``."""
        self._adopted: dict[Prefix, int] = {}
        """Identities of node addresses in the kernel at the start, until their rows arrive."""
        self._applied: Mapping[Prefix, Location] = {}
        self._inherited: dict[Prefix, Prefix] = {}
        """The keys of the kernel's entries at the start, until they are desired."""
        self._sorted: list[Prefix] = []
        """Sorted list of the prefixes table's keys and the addresses with a known generation."""
        self.desired: dict[Prefix, Location] = {}
        self._gateways: frozenset[int] = frozenset()
        self._changed: set[Prefix] = set()
        for outside in WORLD_LOCATIONS:
            self._update(outside)
        for address in addresses:
            self.set_host(ip_to_int(address))

    def take_changes(self) -> dict[Prefix, Location | None]:
        """Return the entries that changed since the last call. None marks a removed entry."""
        changed, self._changed = self._changed, set()
        return {prefix: self.desired.get(prefix) for prefix in changed}

    def adopt(self, entries: Mapping[Prefix, Location]) -> None:
        """Keep the identities of node addresses, so that a restart changes no verdict on them.

        Args:
            entries: A live view of the kernel's entries.
        """
        self._applied, self._inherited = entries, dict(zip(entries, entries, strict=True))
        self._adopted = {prefix: each.identity for prefix, each in entries.items() if each.identity > NODE_SCOPE}
        for prefix in self._adopted:
            self._update(prefix)

    def drop_adopted(self, rows: Iterable[str]) -> None:
        """Forget the adopted identities of the addresses that the complete prefixes table lacks."""
        self._inherited = {}
        for prefix in self._adopted.keys() - map(parse_prefix, rows):
            del self._adopted[prefix]
            self._update(prefix)

    def set_tunnels(self, *, tunnels: bool) -> None:
        """Add the tunnel endpoints to all entries, or remove them."""
        if tunnels == self._tunnels:
            return
        self._tunnels = tunnels
        for prefix in list(self.desired):
            self._update(prefix)

    def set_host(self, address: int) -> None:
        """Add an address of this node."""
        prefix = Prefix(address)
        self._own[prefix] = Location(Reserved.HOST)
        self._update(prefix)

    def set_gateways(self, addresses: Iterable[int]) -> None:
        """Replace the pods' gateways. A previous gateway is no longer an address of this node."""
        previous, self._gateways = self._gateways, frozenset(addresses)
        self._update_all(previous ^ self._gateways)

    def block_address(self, address: int) -> None:
        """Block an address for all pods, even if a policy allows a prefix that contains it."""
        prefix = Prefix(address)
        self._own[prefix] = Location(Reserved.UNKNOWN, flags=IpcacheFlag.BARRED)
        self._update(prefix)

    def set_host_addresses(self, addresses: Iterable[int]) -> None:
        """Replace the set of addresses of this node's devices."""
        previous, self._host_addresses = self._host_addresses, frozenset(addresses)
        for address in previous ^ self._host_addresses:
            self._update(Prefix(address))

    def set_local(self, address: int, identity: Identity | None) -> None:
        """Set the identity of a local pod's address. None removes the address."""
        if identity is None:
            self._local.pop(address, None)
        else:
            self._local[address] = identity
        self._update(Prefix(address))

    def set_advertised(self, networks: Sequence[Prefix]) -> None:
        """Replace the networks in which other machines are asked to reach the local pods."""
        if networks != self._advertised:
            self._advertised = networks
            self._update_all(self._local)

    def _is_advertised(self, address: int) -> bool:
        if self._advertised is None:
            return bool((found := self._applied.get(Prefix(address))) and found.flags & IpcacheFlag.ADVERTISED)
        return any(not (address ^ each.address) >> HOST_BITS - each.length for each in self._advertised)

    def feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table. If a node's address changes, update its pods too.

        One entry can depend on a node's row, its addresses and its blocks. All three indexes
        therefore change before any entry is recomputed.
        """
        moved: set[NodeName] = set()
        addresses: set[int] = set()
        blocks: set[Prefix] = set()
        for name in (*removes, *upserts):
            old, new = self._nodes.pop(name, None), upserts.get(name)
            if new is not None:
                self._nodes[name] = new
            addresses |= self._index_addresses(name, self._host_locations(old), self._host_locations(new))
            blocks |= self._index_blocks(name, old, new)
            if (old and (old.ipv4, old.runs_cilium)) != (new and (new.ipv4, new.runs_cilium)):
                moved.add(name)
        self._update_all(addresses)
        self._update_blocks(blocks)
        self._update_all(list(self._pods.addresses_on(moved)))
        self._update_all(address for name in upserts.keys() | moved for address in self.kept.by_node.get(name, ()))

    def _index_addresses(self, name: NodeName, old: Mapping[int, Location], new: Mapping[int, Location]) -> Set[int]:
        """Record a change of a node's addresses, and return those whose entries may change."""
        changed = {address for address in {*old, *new} if old.get(address) != new.get(address)}
        for address in changed:
            if address in old:
                self._hosts.remove(address, name)
            if address in new:
                self._hosts.add(self._inherited_address(address), name)
        return changed | {address for address in new if len(self._hosts.values(address)) > 1}

    def _index_blocks(self, name: NodeName, old: Node | None, new: Node | None) -> Set[Prefix]:
        """Record a change of a node's blocks, and return the blocks whose entries may change."""
        blocks = set(self._blocks.feed(name, old, new))
        for block in tuple(blocks):
            if self._blocks.around(block):
                blocks |= self._closed.reopen_overlapping(block)
            elif name != self._node:
                blocks |= self._closed.close(block)
        return blocks

    def refresh(self, nodes: Iterable[NodeName], addresses: Iterable[int]) -> None:
        """Recompute the blocks of some nodes, and some addresses, after a change of ``kept``."""
        self._update_blocks({block for name in nodes for block in blocks_of(self._nodes.get(name))})
        self._update_all(addresses)

    def with_known_owners(self, addresses: Set[int]) -> Set[int]:
        """Omit the addresses of absent nodes that have no generation, because they seem unused."""
        if not self.kept.by_node:
            return addresses
        return {each for each in addresses if each in self._numbers or not self.kept.node_at(each)}

    def set_pools(self, pools: Iterable[Pool]) -> None:
        """Open the closed blocks that are in none of these pools."""
        self._update_blocks(self._closed.set_pools(pools))

    def close_lost_blocks(self, entries: Mapping[Prefix, Location]) -> None:
        """Close the blocks among a previous agent's entries that the complete nodes table lacks."""
        blocks: set[Prefix] = set()
        wide = ((prefix, each) for prefix, each in entries.items() if prefix.length < HOST_BITS)
        left = (prefix for prefix, each in wide if each.identity == Reserved.POD)
        for prefix in sorted(each for each in left if not self._blocks.around(each)):
            blocks |= self._closed.close(prefix)
        for block in self._blocks if blocks else ():
            blocks |= self._closed.reopen_overlapping(block)
        self._update_blocks(blocks)

    def newly_closed(self) -> list[Prefix]:
        """Return the entries of closed blocks that :meth:`take_changes` has yet to return."""
        return [prefix for prefix in self._changed if self.desired.get(prefix) == CLOSED]

    def set_remote_prefixes(self, places: Mapping[Prefix, Location | None], shift: int) -> None:
        """Apply changes to the networks, blocks and nodes of remote clusters. None removes one.

        Args:
            shift: Bit position of the cluster ID within an identity.
        """
        self._foreign.shift = shift
        for prefix, location in places.items():
            self._foreign.places.put(prefix, location)
        self._update_blocks(places.keys())

    def _update_blocks(self, blocks: Set[Prefix]) -> None:
        """Recompute the entries of blocks and of the more specific prefixes inside them."""
        for block in blocks:
            self._update(block)
            for prefix in (*self._prefixes_in(block), *self._foreign.within(block)):
                self._update(prefix)

    def _prefixes_in(self, block: Prefix) -> Sequence[Prefix]:
        """Return the policy prefixes and the addresses with a known generation inside a block.

        The block itself is excluded.
        """
        last = Prefix(block.address + (1 << HOST_BITS - block.length) - 1)
        return self._sorted[bisect_right(self._sorted, block) : bisect_right(self._sorted, last)]

    def _update_index(self, prefix: Prefix) -> None:
        """Add a prefix to the sorted list, or remove it if no row or owner names it any more."""
        at = bisect_left(self._sorted, prefix)
        is_listed = self._sorted[at : at + 1] == [prefix]
        is_named = prefix in self._outside or (prefix.length == HOST_BITS and prefix.address in self._numbers)
        self._sorted[at : at + is_listed] = [prefix] if is_named else []

    def feed_prefixes(self, upserts: Mapping[str, PrefixRow], removes: Iterable[str]) -> None:
        """Apply changes of the prefixes table.

        A row never changes a pod's identity. For a node's address, it only adds the node's labels.
        """
        for text in (*removes, *upserts):
            prefix, row = parse_prefix(text), upserts.get(text)
            for each in (self._outside, self._as_host, self._adopted):
                each.pop(prefix, None)
            if row is not None:
                self._outside[prefix] = Location(row.identity)
                if row.host:
                    self._as_host[prefix] = row.host
            self._update_index(prefix)
            self._update(prefix)

    def has_prefix(self, cidr: str) -> bool:
        """Return True if the prefixes table has this prefix."""
        return parse_prefix(cidr) in self._outside

    def has_identity(self, prefix: Prefix, identity: Identity) -> bool:
        """Return True if the desired entry of a prefix has this identity."""
        found = self.desired.get(prefix)
        return found is not None and found.identity == identity

    def remote_pod_at(self, address: int) -> PodKey | None:
        """Return the pod of another node that has an address, if its row was received."""
        return self._pods.owner(address)

    def older_claims(self, key: PodKey) -> Iterable[PodKey]:
        """Return the pods that would get a pod's addresses back if it were removed."""
        return (self._foreign.pods if cluster_of(key.node) else self._pods).older_claims(key)

    def feed_pods(self, upserts: Mapping[PodKey, PodAddresses], removes: Iterable[PodKey]) -> None:
        """Apply changes of the addresses table, ignoring the rows of this node."""
        for key in removes:
            self._update_all(self._foreign.put_pod(key, None) if cluster_of(key.node) else self._pods.remove(key))
        for key, row in upserts.items():
            if cluster_of(key.node):
                self._update_all(self._foreign.put_pod(key, row))
            elif key.node != self._node:
                if (home := self._nodes.get(key.node)) and home.name == key.node:
                    force_setattr(key, "node", home.name)  # frees the key's copy of the name
                force_setattr(key, "identity", _shared_identity(key.identity))
                self._update_all(self._pods.put(key, row, self._inherited_address if self._inherited else None))

    def _inherited_address(self, address: int) -> int:
        return same.address if (same := self._inherited.get(Prefix(address))) else address

    def set_generations(self, numbers: Mapping[int, int]) -> None:
        """Replace the endpoint generations of the remote addresses in this node's flows."""
        previous, self._numbers = self._numbers, dict(numbers)
        for address in previous.keys() ^ numbers.keys():
            self._update_index(Prefix(address))
        self._update_all(
            address for address in previous.keys() | numbers.keys() if previous.get(address) != numbers.get(address)
        )

    def _update_all(self, addresses: Iterable[int]) -> None:
        for address in addresses:
            self._update(Prefix(address))

    def _update(self, prefix: Prefix) -> None:
        """Recompute one entry."""
        address, length = prefix.address, prefix.length
        if (wanted := self._own.get(prefix)) and prefix in self._outside:
            wanted = wanted.hiding(self._outside[prefix].identity)
        if length == HOST_BITS:
            if address in self._gateways or (wanted is None and address in self._host_addresses):
                wanted = Location(Reserved.HOST)
            wanted = wanted or self._pod_entry(address) or self._host_entry(prefix)
        wanted = wanted or self._block_entry(prefix) or self._remote_cluster_entry(prefix) or self._outside.get(prefix)
        if wanted is not None and wanted.identity in _NODE_IDENTITIES:
            wanted = self._with_label_identity(prefix, wanted)
        if wanted == self.desired.get(prefix):
            return
        if wanted and (same := self._inherited.pop(prefix, None)) and (found := self._applied.get(same)) == wanted:
            self.desired[same] = found  # shares the memory, and needs no write
            return
        if wanted is None:
            del self.desired[prefix]
        else:
            self.desired[prefix] = wanted
        self._changed.add(prefix)

    def _with_label_identity(self, prefix: Prefix, node: Location) -> Location:
        """Replace a node's reserved identity with a label-based identity, if it has one."""
        adopted = Identity(self._adopted.get(prefix, 0))
        if node.identity == Reserved.REMOTE_NODE:
            return node._replace(identity=adopted) if is_remote_node(adopted) else node
        return Location(adopted if is_own_node(adopted) else self._as_host.get(prefix, Reserved.HOST))

    def _pod_entry(self, address: int) -> Location | None:
        if address in self._local:
            return Location(self._local[address], flags=IpcacheFlag.ADVERTISED if self._is_advertised(address) else 0)
        key = self._pods.owner(address)
        if key is None and (absent := self.kept.node_at(address)) and (kept := self.kept.by_node[absent].get(address)):
            return kept._replace(tunnel=self._tunnel_to(self._nodes[absent]))
        home = self._nodes.get(key.node) if key is not None else None
        if key is None or home is None:
            return None
        return Location(key.identity, self._tunnel_to(home), _flags_of(home), owner_number(key.node, key.id))

    def _block_entry(self, prefix: Prefix) -> Location | None:
        """Return the entry for a remote node's block, or for a prefix inside it that needs one.

        A policy's prefix needs one because CIDR rules must not match pods. An address with a known
        endpoint generation needs one to store that generation.
        """
        number = self._numbers.get(prefix.address, 0) if prefix.length == HOST_BITS else 0
        holder = self._blocks.holder(prefix)
        if holder is None and (number or prefix in self._outside):
            holder = self._blocks.around(prefix)
        if holder is None and (prefix in self._closed or (prefix in self._outside and self._closed.contains(prefix))):
            return CLOSED
        if holder is None or holder == self._node:
            return None
        if holder in self.kept.closed:
            return CLOSED
        home = self._nodes[holder]
        return Location(Reserved.POD, self._tunnel_to(home), _flags_of(home), number)

    def _remote_cluster_entry(self, prefix: Prefix) -> Location | None:
        if not self._foreign.places or self._blocks.around(prefix):
            return None
        number = self._numbers.get(prefix.address, 0) if prefix.length == HOST_BITS else 0
        return self._foreign.locate(prefix, number=number, is_named=prefix in self._outside)

    def _host_entry(self, prefix: Prefix) -> Location | None:
        host, labelled = self._node_address_entry(prefix.address), self._outside.get(prefix)
        if host is None or labelled is None or host.identity == Reserved.HOST:
            return host
        return host._replace(identity=labelled.identity) if is_remote_node(Identity(labelled.identity)) else host

    def _node_address_entry(self, address: int) -> Location | None:
        """Return the entry for a node address. If several nodes claim it, the newest claim wins.

        A node that registered with the address takes precedence over nodes that only report it on a
        device. Otherwise any node could attract another node's traffic.
        """
        claims = [self._nodes[name] for name in self._hosts.values(address)]
        if len(claims) > 1:
            claims = [row for row in claims if address in _addresses(row)] or claims
        return self._host_locations(claims[-1])[address] if claims else None

    def _host_locations(self, row: Node | None) -> Mapping[int, Location]:
        return _locate_addresses(row, row.name == self._node, self._tunnels) if row else {}

    def _tunnel_to(self, home: Node) -> int:
        return _tunnel_number(home.ipv4) if self._tunnels else 0


@lru_cache(maxsize=2)
def _locate_addresses(row: Node, is_own: bool, tunnels: bool) -> Mapping[int, Location]:
    """Return the entries of a node's addresses. A changed row is asked for once per address."""
    if is_own:
        return dict.fromkeys(_addresses(row), Location(Reserved.HOST))
    tunnel, routed = (_tunnel_number(row.ipv4), IpcacheFlag.ROUTED) if tunnels else (0, 0)
    met_by = (*_underlay_addresses(row), *map(ip_to_int, row.addresses))
    flags = _flags_of(row) | (IpcacheFlag.KEEPS_PODS if row.keeps_pod_addresses else 0)
    underlay = dict.fromkeys(met_by, Location(Reserved.REMOTE_NODE, tunnel, routed | flags))
    return underlay | dict.fromkeys(_gateways(row), Location(Reserved.REMOTE_NODE, tunnel, flags))


def _flags_of(row: Node) -> int:
    return IpcacheFlag.CILIUM if row.runs_cilium else 0


def _addresses(row: Node | None) -> tuple[int, ...]:
    """Return a node's own addresses: on the underlay, and the gateways of its pods."""
    return () if row is None else (*_underlay_addresses(row), *_gateways(row))


def _underlay_addresses(row: Node) -> tuple[int, ...]:
    return tuple(ip_to_int(address) for address in (row.ipv4, row.ipv6) if address)


def _gateways(row: Node) -> tuple[int, ...]:
    """Return ``row.gateways`` as numbers, without parsing the blocks again."""
    if row.runs_cilium:
        return tuple(map(ip_to_int, row.cilium_routers))
    return tuple({is_ipv4(block.address): block.address + 1 for block in reversed(blocks_of(row))}.values())


def covering_identity(entries: Mapping[Prefix, Location], prefix: Prefix) -> Identity:
    """Return the identity of the longest entry that covers a prefix, or of the world."""
    for length in range(min(prefix.length, HOST_BITS - 1), -1, -1):
        behind = HOST_BITS - length
        found = entries.get(Prefix(prefix.address >> behind << behind, length))
        if found is not None:
            return Identity(found.identity)
    return Identity(Reserved.WORLD_IPV6)
