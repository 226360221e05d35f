"""Models the states that a cluster may be in during a chaos run, and thus whether each flow may
pass or fail.

A request without a response may have taken effect, or may do so later. An accepted change may not
have reached every node. An outcome is a violation only if no possible state explains it. A fault
can excuse a lost packet, but never a packet that all possible policies deny. The one exception
is an admin's removal of a node, which takes the labels from that node's pods.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Generic, NamedTuple, TypeVar

from cilia.cli.localcluster.pod import Pod

T = TypeVar("T")


class Role(StrEnum):
    """Role of a client, which is a label of its pod."""

    FRIEND = "friend"
    FOE = "foe"
    UNKNOWN = "unknown"
    """Role of a pod whose identity isn't known yet where the server is: its traffic may wait."""


class Rule(StrEnum):
    """Clients that a group's policy lets talk to its server, as senders and as receivers."""

    FRIENDS = "friend"
    FOES = "foe"
    ALL_BUT_FOES = "all but foes"
    """The entity ``cluster`` is allowed, and a deny rule selects the foes."""
    FOES_KEEP_AWAY = "all, but foes keep away"
    """The server allows everything, and the foes' own rules deny it."""
    ALL = "all"
    """There is no policy."""

    def admits(self, role: Role) -> bool:
        """Tell whether clients of a role come through."""
        if self in (Rule.ALL_BUT_FOES, Rule.FOES_KEEP_AWAY):
            return role is Role.FRIEND
        return self is Rule.ALL or self.value == role.value


STEADY_GROUP: Final = 0
"""Group whose policy and clients never change."""
DENYING_GROUP: Final = 3
"""Group whose policy never changes, and has a deny rule."""
WATCHED: Final = {STEADY_GROUP: Rule.FRIENDS, DENYING_GROUP: Rule.ALL_BUT_FOES}
"""Rules that come from a watched directory, so that they must outlast every loss of etcd."""


class Fact(Generic[T]):
    """Values that one thing may have."""

    def __init__(self, value: T) -> None:
        self.stored = frozenset((value,))
        self._history = [self.stored]

    @property
    def in_force(self) -> frozenset[T]:
        """The values that some node may enforce now."""
        return self._history[-1]

    @property
    def changes(self) -> int:
        """The number of changes so far."""
        return len(self._history) - 1

    def since(self, changes: int) -> frozenset[T]:
        """Return the values that may have been enforced since an earlier value of ``changes``."""
        return frozenset[T]().union(*self._history[changes:])

    def ask(self, *values: T) -> None:
        """A change was asked for, and is carried out from now on, later, or never."""
        self.stored |= {*values}
        self._history.append(self.in_force | {*values})

    def accept(self, value: T) -> None:
        """A change is stored, and comes into force."""
        self.stored = frozenset((value,))

    def enforce(self, *values: T) -> None:
        """A change is in force everywhere."""
        self.stored = frozenset(values)
        self._history.append(self.stored)


@dataclass(slots=True)
class Client:
    """Client of a group's server: a pod that comes and goes."""

    group: int
    slot: int
    role: Fact[Role] = field(default_factory=lambda: Fact(Role.UNKNOWN))
    pod: Pod | None = None
    node: str = ""
    """Node whose agent may know it; empty: none does."""

    @property
    def name(self) -> str:
        """Name of its pod."""
        return f"client-{self.group}-{self.slot}"


class Moment(NamedTuple):
    """A point in time, as the number of changes of a flow's rule, of its role, and of faults."""

    rule: int
    role: int
    faults: int


class Outlook(NamedTuple):
    """The acceptable results of an attempt."""

    may_pass: bool
    may_fail: bool


class World:
    """Groups, each of a server, the rule on who may reach it, and clients; and the ways between."""

    def __init__(self, servers: dict[int, Pod], clients: tuple[Client, ...]) -> None:
        self.servers = servers
        self.clients = clients
        self.rules = {group: Fact(WATCHED.get(group, Rule.ALL)) for group in servers}
        self.restores = 0
        """How often etcd's data has been replaced."""
        self._parted: Counter[frozenset[str]] = Counter()
        self._rejoined: set[frozenset[str]] = set()
        self._absent: set[str] = set()
        self._changes = 0

    def now(self, client: Client) -> Moment:
        """Return the moment at which an attempt begins."""
        return Moment(self.rules[client.group].changes, client.role.changes, self._changes)

    def outlook(self, client: Client, began: Moment) -> Outlook:
        """Return what may have become of an attempt between a client and its server."""
        rules, roles = self.rules[client.group].since(began.rule), client.role.since(began.role)
        ends = frozenset((client.node, self.servers[client.group].node))
        verdicts = {rule.admits(role) for rule in rules for role in roles}
        is_cut = bool(ends & self._absent) or ends in self._parted or ends in self._rejoined
        return Outlook(
            may_pass=True in verdicts,
            may_fail=False in verdicts or Role.UNKNOWN in roles or is_cut or began != self.now(client),
        )

    def acknowledge(self, group: int, rule: Rule) -> None:
        """``--wait`` has returned for a rule. It does not wait for a node that was removed."""
        if self.servers[group].node in self._absent:
            self.rules[group].accept(rule)
        else:
            self.rules[group].enforce(rule)

    def part(self, *nodes: str) -> None:
        """Two nodes don't hear each other."""
        self._parted[frozenset(nodes)] += 1
        self._changes += 1

    def rejoin(self, *nodes: str) -> None:
        """Two nodes hear each other again, and will know it with the first packet."""
        ends = frozenset(nodes)
        self._parted -= Counter((ends,))
        self._rejoined.add(ends)
        self._changes += 1

    def hear(self, *nodes: str) -> None:
        """A packet came through between two nodes."""
        if frozenset(nodes) in self._rejoined:
            self._rejoined.discard(frozenset(nodes))
            self._changes += 1

    def remove(self, node: str) -> None:
        """A node isn't a member any more, and doesn't know it."""
        self._absent.add(node)
        self._changes += 1

    def restore(self, backup: Mapping[int, Collection[Rule]]) -> None:
        """Etcd returns to a backup, which has one of these rules for a group, or else no policy."""
        self.restores += 1
        for group in self.rules.keys() - WATCHED.keys():
            self.rules[group].ask(*backup.get(group, (Rule.ALL,)))

    def settle(self) -> None:
        """All nodes are members, reach each other, and know it."""
        self._rejoined.clear()
        self._absent.clear()
        self._changes += 1
