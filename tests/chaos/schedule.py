"""Computes a chaos run's schedule of faults and changes from its seed alone.

In each round, faults overlap with changes. Then all faults are reverted and the invariants are
checked. Rounds are independent, so each can be replayed alone.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final, NamedTuple

from cilia.localcluster.processes import SERVICES
from laboratory.partitions import Way
from tests.chaos.world import Role, Rule

FAULTS_SECONDS: Final = 14.0
"""Time of a round in which faults and changes begin."""
MAX_FAULTS: Final = 7
SHORT_SECONDS: Final = (0.2, 1.5)
LONG_SECONDS: Final = (7.0, 11.0)
"""Longer than every timer of the driver's cluster: a silent node is stale after 2 s, a leader
succeeded after 2 s, a connection that hangs given up after 6 s.
"""
STEADY_GROUP: Final = 0
"""Group whose policy and clients never change."""


class Kind(StrEnum):
    """Kinds of faults."""

    KILL = "kill"
    SHORT_FREEZE = "short-freeze"
    LONG_FREEZE = "long-freeze"
    PARTED_AGENT = "parted-agent"
    """An agent and the bus."""
    PARTED_FROM_BUS = "parted-from-bus"
    """A service and the bus."""
    PARTED_FROM_ETCD = "parted-from-etcd"
    """A service and etcd."""
    PARTED_NODES = "parted-nodes"
    SLOW_DISK = "slow-disk"
    FULL_DISK = "full-disk"
    REMOVED_NODE = "removed-node"
    SECOND_AGENT = "second-agent"
    RESTORED_ETCD = "restored-etcd"
    STEPPED_CLOCK = "stepped-clock"


@dataclass(frozen=True, slots=True)
class Fault:
    """Fault that lasts for a time."""

    kind: Kind
    seconds: float
    target: str
    """Process, such as ``agent/node1``, or node."""
    other: str = ""
    """Other end of a partition; or the way in which a clock steps."""
    way: Way = Way.BOTH

    def __str__(self) -> str:
        words = (self.kind, self.target, self.other, "" if self.way is Way.BOTH else self.way)
        return f"{' '.join(filter(None, words))} for {self.seconds:.1f} s"


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """Another rule for a group's server."""

    group: int
    rule: Rule

    def __str__(self) -> str:
        return f"group {self.group} admits {self.rule}"


class Place(NamedTuple):
    """Place of a client's pod, and its role."""

    node: str
    role: Role


@dataclass(frozen=True, slots=True)
class PodChange:
    """Another place or role for a client; or none."""

    group: int
    slot: int
    place: Place | None

    def __str__(self) -> str:
        where = f"is {self.place.role} on {self.place.node}" if self.place else "goes"
        return f"client {self.group}-{self.slot} {where}"


@dataclass(frozen=True, slots=True)
class Act:
    """Fault or change at a time of its round, in seconds."""

    at: float
    what: Fault | PolicyChange | PodChange


@dataclass(frozen=True, slots=True)
class Shape:
    """Shape of the cluster and its groups."""

    nodes: Sequence[str]
    replicas: int
    groups: int
    slots: int
    """Clients of each group."""


def plan_round(seed: int, number: int, kinds: Collection[Kind], shape: Shape) -> tuple[Act, ...]:
    """Return the acts of a round in order."""
    chance = Random(f"{seed}/{number}")
    faults = [_fault(chance, sorted(kinds), shape) for _ in range(chance.randint(1, MAX_FAULTS) if kinds else 0)]
    changes = [_change(chance, shape) for _ in range(chance.randint(6, 20))]
    acts = [Act(round(chance.uniform(0, FAULTS_SECONDS), 2), what) for what in (*faults, *changes)]
    return tuple(sorted(acts, key=lambda act: act.at))


def _change(chance: Random, shape: Shape) -> PolicyChange | PodChange:
    group = chance.choice([group for group in range(shape.groups) if group != STEADY_GROUP])
    if chance.random() < 0.4:
        return PolicyChange(group, chance.choice(list(Rule)))
    place = Place(chance.choice(shape.nodes), chance.choice((Role.FRIEND, Role.FOE)))
    return PodChange(group, chance.randrange(shape.slots), place if chance.random() < 0.75 else None)


def _fault(chance: Random, kinds: Sequence[Kind], shape: Shape) -> Fault:
    kind = chance.choice(kinds)
    services = [f"service/{name}-{1 + number}" for name in SERVICES for number in range(shape.replicas)]
    agents = [f"agent/{node}" for node in shape.nodes]
    targets: dict[Kind, Callable[[], Sequence[str]]] = {
        Kind.PARTED_AGENT: lambda: (chance.choice(agents), "nats"),
        Kind.PARTED_FROM_BUS: lambda: (chance.choice(services), "nats"),
        Kind.PARTED_FROM_ETCD: lambda: (chance.choice(services), "etcd"),
        Kind.PARTED_NODES: lambda: chance.sample(shape.nodes, 2),
        Kind.SLOW_DISK: lambda: (chance.choice(("etcd", agents[-1])),),
        Kind.FULL_DISK: lambda: (chance.choice(("etcd", agents[-1])),),
        Kind.REMOVED_NODE: lambda: shape.nodes[-1:],
        Kind.SECOND_AGENT: lambda: (chance.choice(agents),),
        Kind.RESTORED_ETCD: lambda: ("etcd",),
        Kind.STEPPED_CLOCK: lambda: (chance.choice((*services, *agents)), chance.choice(("ahead", "back"))),
    }
    ends = targets.get(kind, lambda: (chance.choice(("etcd", "nats", *services, *agents)),))()
    bounds = SHORT_SECONDS if kind in (Kind.KILL, Kind.SHORT_FREEZE) or chance.random() < 0.3 else LONG_SECONDS
    seconds = round(chance.uniform(*(LONG_SECONDS if kind is Kind.LONG_FREEZE else bounds)), 2)
    way = chance.choice(list(Way)) if kind.startswith("parted") else Way.BOTH
    return Fault(kind, seconds, ends[0], "".join(ends[1:]), way)
