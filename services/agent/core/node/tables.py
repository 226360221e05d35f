"""Subscribes to the data sets (tables) that the control plane publishes on NATS, such as nodes and
policies. The agent receives only the parts (shards) that this node needs.
"""

from dataclasses import dataclass, field
from typing import Any, Self

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import (
    ADDRESSES,
    ENDPOINTS,
    NODES,
    ONE_SHARD,
    POOLS,
    PREFIXES,
    Endpoint,
    EndpointKey,
    Node,
    PodAddresses,
    PodKey,
    Pool,
    PrefixRow,
)
from cilia.table.subscriber import TableSubscriber
from services.agent.core.node.feed import NodeFeed
from services.agent.core.node.resolved import ResolvedPolicy


@dataclass(frozen=True, slots=True)
class Tables:
    """Mirrors of the cluster's tables."""

    nodes: TableSubscriber[NodeName, Node]
    endpoints: TableSubscriber[EndpointKey, Endpoint]
    """The published endpoints of this node."""
    addresses: TableSubscriber[PodKey, PodAddresses]
    """Addresses of the peers that local policy selects. PeerAddresses adds and drops shards."""
    resolved: ResolvedPolicy
    """Policy of the local identities. The policy reconciler adds and drops shards."""
    prefixes: TableSubscriber[str, PrefixRow]
    pools: TableSubscriber[str, Pool]
    node_feed: NodeFeed = field(default_factory=NodeFeed)

    @classmethod
    def subscribe(cls, bus: Bus, node: NodeName) -> Self:
        """Make the mirrors; they fill once their loops run."""
        return cls(
            nodes=TableSubscriber(bus, NODES, [ONE_SHARD]),
            endpoints=TableSubscriber(bus, ENDPOINTS, [node]),
            addresses=TableSubscriber(bus, ADDRESSES, loads_in_parts=True),
            resolved=ResolvedPolicy(bus, name=node),
            prefixes=TableSubscriber(bus, PREFIXES, [ONE_SHARD]),
            pools=TableSubscriber(bus, POOLS, [ONE_SHARD]),
        )

    def by_name(self) -> dict[str, TableSubscriber[Any, Any]]:
        """Return the mirrors by their tables' names."""
        return {
            "nodes": self.nodes,
            "endpoints": self.endpoints,
            "addresses": self.addresses,
            "resolved": self.resolved,
            "prefixes": self.prefixes,
            "pools": self.pools,
        }
