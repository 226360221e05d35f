"""Derives the isolation of Docker networks from the labels of identities.

The isolation takes the form of deny rules, so no policy can lift it, and it turns no default deny
on. The rules are never stored, so no change of the stored policies affects them.
"""

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from cilia.contracts.ids import Identity
from cilia.contracts.labels import DEFAULT_SOURCE
from cilia.contracts.networks import ISOLATION, NETWORK_KIND, NETWORK_PREFIX, PROJECT, Isolation
from cilia.contracts.tables import policy_object_key
from cilia.model.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.model.policy.engine.rules import (
    NAMESPACED,
    RESERVED,
    Clusters,
    Operator,
    Policy,
    Requirement,
    Rule,
    Selector,
    Spec,
)
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import Peer, selects

_ISOLATION: Final = (DEFAULT_SOURCE, ISOLATION)
_REMOTE_PODS: Final = Selector((NAMESPACED,), clusters=Clusters.ALL, is_remote_only=True)
_NOT_HOST: Final = Requirement(RESERVED, "host", Operator.ABSENT)
_NOT_GATEWAY: Final = Requirement(RESERVED, "ingress", Operator.ABSENT)
"""A gateway publishes a container to the world, as a published port does."""


class NetworkSpec(NamedTuple):
    """The rules that isolate a container, and the key under which verdicts report them."""

    key: str
    spec: Spec

    def denies(self, peer: Peer) -> bool:
        """Return True if the container cannot talk to a peer, in either direction."""
        return any(selects(each, peer) for each in self.spec.rules[0].peers or ())


def network_spec_of(subject: Peer) -> NetworkSpec | None:
    """Return a subject's isolation, or None if it has none."""
    if not (isolation := subject.labels.get(_ISOLATION)):
        return None
    keys = sorted(key for source, key in subject.labels if source == DEFAULT_SOURCE and key.startswith(NETWORK_PREFIX))
    return _build_spec(isolation, subject.labels.get((DEFAULT_SOURCE, PROJECT), ""), tuple(keys))


@lru_cache(maxsize=1024)
def _build_spec(isolation: str, project: str, networks: tuple[str, ...]) -> NetworkSpec:
    outside = [Requirement(DEFAULT_SOURCE, key, Operator.ABSENT) for key in networks]
    in_project = Requirement(DEFAULT_SOURCE, PROJECT, Operator.IN if project else Operator.ABSENT, (project,))
    peers: tuple[Selector, ...]
    if isolation == Isolation.PROJECT:
        path, peers = "no shared network", (Selector((in_project, *outside), clusters=Clusters.LOCAL),)
    elif isolation == Isolation.PODS:
        others = Selector((NAMESPACED, _NOT_GATEWAY, *outside), clusters=Clusters.LOCAL)
        path, peers = "no shared network", (others, _REMOTE_PODS)
    else:  # an unknown value gets the strictest isolation too
        path, peers = "internal: true", (Selector((_NOT_HOST, *outside), clusters=Clusters.LOCAL), _REMOTE_PODS)
    inside = [Requirement(DEFAULT_SOURCE, key, Operator.EXISTS) for key in networks]
    subject = Selector((Requirement(*_ISOLATION, Operator.IN, (isolation,)), in_project, *inside))
    rules = tuple(Rule(egress, True, peers, None, path) for egress in (False, True))
    name = "+".join(key.removeprefix(NETWORK_PREFIX) for key in networks)
    spec = Spec(subject, rules, isolates_ingress=False, isolates_egress=False)
    return NetworkSpec(policy_object_key(NETWORK_KIND, project, name), spec)


class NetworkSpecs:
    """The isolation of all subjects. Subjects on the same networks share one spec."""

    def __init__(self, index: SelectorIndex) -> None:
        self._index = index
        self._bound = BoundSpecs(index)
        self._of_subject: dict[Identity, NetworkSpec] = {}
        self._users: dict[str, Counter[Spec]] = {}

    @property
    def keys(self) -> tuple[str, ...]:
        """The keys in use. Any thread may read them."""
        return tuple(self._users)

    def put(self, identity: Identity, subject: Peer | None) -> None:
        """Update an identity's isolation. None means that the identity is not a subject."""
        old = self._of_subject.pop(identity, None)
        if new := subject and network_spec_of(subject):
            self._of_subject[identity] = new
            self._count(new, 1)
        if old:
            self._count(old, -1)

    def of_subject(self, identity: Identity) -> BoundSpec | None:
        """Return the spec that isolates a subject."""
        if not (own := self._of_subject.get(identity)):
            return None
        # The spec for a subset of its networks selects it too, but does not apply.
        return next(each for each in self._bound.of_subject(self._index.selecting(identity)) if each.spec == own.spec)

    def denying(self, peer: Peer) -> Iterable[Spec]:
        """Return the specs that deny a pod."""
        return [each.spec for each in self._bound.of_peer(self._index.selecting(peer.identity))]

    def release(self) -> None:
        """End a batch of events; see :meth:`BoundSpecs.release`."""
        self._bound.release()

    def _count(self, network: NetworkSpec, step: int) -> None:
        users = self._users.get(network.key, Counter()) + Counter({network.spec: step})
        self._bound.put(Policy(network.key, tuple(users)))
        if users:
            self._users[network.key] = users
        else:
            del self._users[network.key]
