"""Models the states that a cluster may be in during a chaos run, and thus whether each flow may
pass or fail.

A request without a response may have taken effect, or may do so later. An accepted change may not
have reached every node. An outcome is a violation only if no possible state explains it.
"""

from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Generic, NamedTuple, TypeVar

from cilia.localcluster.pod import Pod

T = TypeVar("T")


class Role(StrEnum):
    """Role of a client, which is a label of its pod."""

    FRIEND = "friend"
    FOE = "foe"
    UNKNOWN = "unknown"
    """Role of a pod whose identity isn't known yet where the server is: no policy names it."""


class Rule(StrEnum):
    """Clients that a server's policy admits."""

    FRIENDS = "friend"
    FOES = "foe"
    ALL = "all"
    """There is no policy."""

    def admits(self, role: Role) -> bool:
        """Tell whether clients of a role come through."""
        return self is Rule.ALL or self.value == role.value


class Fact(Generic[T]):
    """Values that one thing may have."""

    def __init__(self, value: T) -> None:
        self.stored = frozenset((value,))
        self.in_force = frozenset((value,))
        self.changes = 0

    def ask(self, *values: T) -> None:
        """A change was asked for, and is carried out from now on, later, or never."""
        self.stored |= {*values}
        self._enforce(self.in_force | {*values})

    def accept(self, value: T) -> None:
        """A change is stored, and comes into force."""
        self.stored = frozenset((value,))

    def enforce(self, *values: T) -> None:
        """A change is in force everywhere."""
        self.stored = frozenset(values)
        self._enforce(self.stored)

    def _enforce(self, values: frozenset[T]) -> None:
        self.in_force = values
        self.changes += 1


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


class Outlook(NamedTuple):
    """Outlook of a flow; an attempt is judged if it was the same before and after."""

    may_pass: bool
    may_fail: bool
    changes: tuple[int, ...]


class World:
    """Groups, each of a server, the rule on who may reach it, and clients; and the ways between."""

    def __init__(self, servers: dict[int, Pod], clients: tuple[Client, ...]) -> None:
        self.servers = servers
        self.clients = clients
        self.rules = {group: Fact(Rule.ALL) for group in servers}
        self._parted: Counter[frozenset[str]] = Counter()
        self._rejoined: set[frozenset[str]] = set()
        self._absent: set[str] = set()
        self._changes = 0

    def outlook(self, client: Client) -> Outlook:
        """Return what may become of a client's attempt now."""
        rule = self.rules[client.group]
        verdicts = {one.admits(role) for one in rule.in_force for role in client.role.in_force}
        ends = frozenset((client.node, self.servers[client.group].node))
        return Outlook(
            may_pass=True in verdicts or self.servers[client.group].node in self._absent,
            may_fail=False in verdicts or bool(ends & self._absent) or ends in self._parted or ends in self._rejoined,
            changes=(rule.changes, client.role.changes, self._changes),
        )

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

    def forget(self) -> None:
        """The kvstore may have gone back: every rule may be in force."""
        for rule in self.rules.values():
            rule.ask(*Rule)

    def settle(self) -> None:
        """All nodes are members, reach each other, and know it."""
        self._rejoined.clear()
        self._absent.clear()
        self._changes += 1
