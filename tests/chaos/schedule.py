"""Computes a chaos run's schedule of faults and changes from its seed alone.

In each round, faults overlap with changes. Then all faults are reverted and the invariants are
checked. Rounds are independent, so each can be replayed alone.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final, NamedTuple

from cilia.cli.localcluster.processes import SERVICES
from laboratory.partitions import Way
from tests.chaos.world import DENYING_GROUP, STEADY_GROUP, WATCHED, Role, Rule

FAULTS_SECONDS: Final = 14.0
"""Time of a round in which faults and changes begin."""
MAX_FAULTS: Final = 7
MOVES: Final = 8
"""How often a round moves a denial to the other end of its flows."""
SHORT_SECONDS: Final = (0.2, 1.5)
LONG_SECONDS: Final = (7.0, 11.0)
"""Longer than every timer of the driver's cluster: a silent node is stale after 2 s, a leader
succeeded after 2 s, a connection that hangs given up after 6 s.
"""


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
    """etcd returns to its state at the start of the fault, while the components run."""
    LOST_ETCD = "lost-etcd"
    """etcd restarts without data, while the components run."""
    OFFLINE_RESTORE = "offline-restore"
    """etcd returns to its state before the first round, while the components are stopped."""
    OFFLINE_LOSS = "offline-loss"
    """etcd restarts without data, while the components are stopped."""
    DEAD_AGENT = "dead-agent"
    """The agent of a server with a deny rule is down, while foes appear on other nodes."""
    STEPPED_CLOCK = "stepped-clock"


OF_ETCD_DATA: Final = frozenset({Kind.RESTORED_ETCD, Kind.LOST_ETCD, Kind.OFFLINE_RESTORE, Kind.OFFLINE_LOSS})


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

    def server_node(self, group: int) -> str:
        """Return the node of a group's server."""
        return self.nodes[group % len(self.nodes)]


def plan_round(seed: int, number: int, kinds: Collection[Kind], shape: Shape, *, each: bool = False) -> tuple[Act, ...]:
    """Return the acts of a round in order.

    Args:
        each: The round has a single fault, and successive rounds take the kinds in turn.
    """
    chance, ordered = Random(f"{seed}/{number}"), sorted(kinds)
    if each and kinds:
        faults = [_fault(chance, [ordered[(number - 1) % len(ordered)]], shape)]
    else:
        faults = [_fault(chance, ordered, shape) for _ in range(chance.randint(1, MAX_FAULTS) if kinds else 0)]
    changes = [_change(chance, shape) for _ in range(chance.randint(6, 20))]
    acts = [Act(round(chance.uniform(0, FAULTS_SECONDS), 2), what) for what in (*faults, *changes)]
    deaths = [act.at for act in acts if isinstance(act.what, Fault) and act.what.kind is Kind.DEAD_AGENT]
    acts += [act for at in deaths for act in _new_foes(chance, at, shape)]
    acts += _moving_denial(chance, shape)
    return tuple(sorted(acts, key=lambda act: act.at))


def _new_foes(chance: Random, death: float, shape: Shape) -> Iterator[Act]:
    """Create one foe after an agent's death, and relabel a friend to make another."""
    node = chance.choice([node for node in shape.nodes if node != shape.server_node(DENYING_GROUP)])
    for slot, before in enumerate((None, Place(node, Role.FRIEND))):
        yield Act(max(0, death - 2), PodChange(DENYING_GROUP, slot, before))
        yield Act(death + 1 + slot, PodChange(DENYING_GROUP, slot, Place(node, Role.FOE)))


def _moving_denial(chance: Random, shape: Shape) -> Iterator[Act]:
    """Place a foe, and move its denial back and forth between its own rules and its server's."""
    group = chance.choice([group for group in range(shape.groups) if group not in WATCHED])
    yield Act(0.0, PodChange(group, 0, Place(chance.choice(shape.nodes), Role.FOE)))
    rules = [Rule.FOES_KEEP_AWAY, chance.choice((Rule.FRIENDS, Rule.ALL_BUT_FOES))]
    first = chance.randrange(2)
    for number, at in enumerate(sorted(chance.uniform(0, FAULTS_SECONDS) for _ in range(MOVES)), first):
        yield Act(round(at, 2), PolicyChange(group, rules[number % 2]))


def _change(chance: Random, shape: Shape) -> PolicyChange | PodChange:
    group = chance.choice([group for group in range(shape.groups) if group != STEADY_GROUP])
    if group not in WATCHED and chance.random() < 0.5:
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
        **dict.fromkeys(OF_ETCD_DATA, lambda: ("etcd",)),
        Kind.DEAD_AGENT: lambda: (f"agent/{shape.server_node(DENYING_GROUP)}",),
        Kind.STEPPED_CLOCK: lambda: (chance.choice((*services, *agents)), chance.choice(("ahead", "back"))),
    }
    ends = targets.get(kind, lambda: (chance.choice(("etcd", "nats", *services, *agents)),))()
    bounds = SHORT_SECONDS if kind in (Kind.KILL, Kind.SHORT_FREEZE) or chance.random() < 0.3 else LONG_SECONDS
    seconds = round(chance.uniform(*(LONG_SECONDS if kind in (Kind.LONG_FREEZE, Kind.DEAD_AGENT) else bounds)), 2)
    way = chance.choice(list(Way)) if kind.startswith("parted") else Way.BOTH
    return Fault(kind, seconds, ends[0], "".join(ends[1:]), way)
