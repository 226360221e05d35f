"""Groups peer identities that match the same selectors, to compute their policy entries once.

Each such group is a *class*. Resolving a rule for a class of a thousand identities costs the same
as for one identity, until the entries are written out per identity. Pods whose policies use the
same peer selectors also share the classes.
"""

from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, NamedTuple

from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ANY_POD, ContainerPort, PeerInfo, Selection

HOST: Final = Identity(Reserved.HOST)
NO_PORTS: Final = frozenset[ContainerPort]()
MAX_COPIED_MEMBERS: Final = 256
"""Size from which a selection's members are not copied to be classified."""


class PeerClass(NamedTuple):
    """Peers that a policy cannot distinguish.

    The host is a class by itself, because it has its own default. Local pods are separate from
    other peers, because entries for all pods are not repeated for each pod. Pods of remote clusters
    are separate too, by :attr:`~.selectors.Peer.remoteness`.
    """

    selections: frozenset[Selection]
    ports: frozenset[ContainerPort]
    is_host: bool = False
    is_pod: bool = False
    remoteness: int = 0
    cluster: str = ""


@dataclass(frozen=True)
class Remainder(Collection[Identity]):
    """A selection's members except a few of them. It is valid until the index changes."""

    whole: Set[Identity]
    taken: Set[Identity]

    @cached_property
    def listed(self) -> tuple[Identity, ...]:
        """A copy that stays valid."""
        return tuple(self.whole - self.taken)

    def __contains__(self, identity: object) -> bool:
        return identity in self.whole and identity not in self.taken

    def __iter__(self) -> Iterator[Identity]:
        return iter(self.listed)

    def __len__(self) -> int:
        return len(self.whole) - len(self.taken)


class Criteria(NamedTuple):
    """The properties that distinguish peers: matching selectors and, optionally, named ports."""

    selections: frozenset[Selection]
    by_ports: bool
    by_cluster: bool = False

    def join(self, other: "Criteria") -> "Criteria":
        """Return the union of two sets of criteria."""
        return Criteria(
            self.selections | other.selections, self.by_ports or other.by_ports, self.by_cluster or other.by_cluster
        )

    def classify(self, identity: Identity, seen: PeerInfo | None) -> PeerClass | None:
        """Return a peer's class, or None if the peer does not exist or no rule applies to it."""
        if seen is None:
            return None
        is_pod = not seen.remoteness and is_any_pod(identity)
        return self.restrict(
            PeerClass(seen.selecting, seen.ports, identity == HOST, is_pod, seen.remoteness, seen.cluster)
        )

    def restrict(self, narrow: PeerClass) -> PeerClass | None:
        """Return the class that contains ``narrow``, which is a class under finer criteria."""
        selections = narrow.selections & self.selections
        if not selections and not narrow.is_host:
            return None
        ports, cluster = narrow.ports if self.by_ports else NO_PORTS, narrow.cluster if self.by_cluster else ""
        return PeerClass(selections, ports, narrow.is_host, narrow.is_pod, narrow.remoteness, cluster)

    def find_members(
        self, index: SelectorIndex, without: Set[Identity] = frozenset()
    ) -> Mapping[PeerClass, Collection[Identity]]:
        """Return the members of each class that has some, apart from the identities ``without``.

        Thousands of groups may each allow all pods. The pods that no narrower selector selects are
        therefore listed only on demand.
        """
        wide = {each for each in self.selections if len(each.members) >= MAX_COPIED_MEMBERS and ANY_POD in each.members}
        if not wide or self.by_ports:
            return self._classify_all({each: each.members for each in self.selections}, index, without)
        narrow = (each.members & index.others if each in wide else each.members for each in self.selections)
        taken = set(without).union(*narrow)
        found = self._classify_all({each: each.members & taken for each in self.selections}, index, without)
        whole = next(iter(wide)).members  # the wide selections differ only in index.others
        peers = PeerClass(frozenset(wide), NO_PORTS, is_pod=True)
        return {**found, peers: rest} if (rest := Remainder(whole, whole & taken)) else found

    def _classify_all(
        self, selected: Mapping[Selection, Set[Identity]], index: SelectorIndex, without: Set[Identity]
    ) -> dict[PeerClass, set[Identity]]:
        found: dict[PeerClass, set[Identity]] = {}
        for selections, members in split_members(selected).items():
            for some, kind in _split_kinds(
                members - without if without else members, index, by_cluster=self.by_cluster
            ):
                if self.by_ports:
                    for identity in some:
                        seen = index.seen(identity)
                        ports = seen.ports if seen is not None else NO_PORTS
                        found.setdefault(PeerClass(selections, ports, False, *kind), set()).add(identity)
                elif some:
                    found[PeerClass(selections, NO_PORTS, False, *kind)] = some
        host = self.classify(HOST, index.seen(HOST))
        if host is not None and HOST not in without:
            found[host] = {HOST}
        return found


def _split_kinds(
    members: set[Identity], index: SelectorIndex, *, by_cluster: bool
) -> Iterator[tuple[set[Identity], tuple[bool, int, str]]]:
    """Split peers into local pods, known and unknown remote pods, and the rest without the host."""
    others = members & index.others
    yield members - others, (True, 0, "")
    if not others:
        return
    for remoteness, remote in index.remote.items():
        some = others & remote
        others -= some
        while by_cluster and some and (peer := index.peer(next(iter(some)))):
            neighbours = some & index.in_cluster(peer)
            some -= neighbours
            yield neighbours, (False, remoteness, peer.cluster)
        yield some, (False, remoteness, "")
    yield others - {HOST}, (False, 0, "")


def split_members(selected: Mapping[Selection, Set[Identity]]) -> dict[frozenset[Selection], set[Identity]]:
    """Group identities by the exact set of selectors that match them.

    Small selections are processed first, because an intersection costs the size of the smaller set.
    """
    classes: dict[frozenset[Selection], set[Identity]] = {}
    for selection in sorted(selected, key=lambda each: len(selected[each])):
        rest = set(selected[selection])
        for combination, members in list(classes.items()):
            common = members & rest
            if not common:
                continue
            rest -= common
            members -= common
            if not members:
                del classes[combination]
            classes[combination | {selection}] = common
        if rest:
            classes[frozenset((selection,))] = rest
    return classes


@dataclass(eq=False, slots=True)
class PeerClasses:
    """The number of peers in each non-empty class, under one set of criteria.

    Attributes:
        present: The classes. The tuple is replaced whenever a class appears or becomes empty.
        ordinary: The class of the local pods that only selectors of all pods select. It is None if
            any group has entries for each of those pods.
    """

    criteria: Criteria
    sizes: dict[PeerClass, int]
    present: tuple[PeerClass, ...] = field(init=False)
    ordinary: PeerClass | None = None
    moves: int = 0

    def __post_init__(self) -> None:
        self.present = tuple(self.sizes)

    def move(self, before: PeerClass | None, now: PeerClass | None) -> None:
        """Move one peer between classes. None stands for no class."""
        self.moves += 1
        for each, step in ((before, -1), (now, 1)):
            if each is None:
                continue
            size = self.sizes.get(each, 0) + step
            if size:
                self.sizes[each] = size
            else:
                del self.sizes[each]
            if (size, step) in ((0, -1), (1, 1)):
                self.present = tuple(self.sizes)
