"""The label keys and networks by which stored selectors tell pods apart.

An identity normally lacks labels such as ``pod-template-hash``, and says nothing about addresses.
While a selector depends on such a property (a *criterion*), the identities of the pods concerned
include it. The identity component writes these keys below ``<root>/identities/``:

=====================================  ========================================================
``counted/<kind>/<namespace>/<value>`` empty: a :class:`PodCriterion` that counts until the key
                                       expires, some time after the last selector with it
``relabelling``                        :class:`Relabelling`
=====================================  ========================================================
"""

from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.labels import PLATFORM_PREFIX

NETWORK_KEYS: Final = {4: f"{PLATFORM_PREFIX}network.ipv4", 6: f"{PLATFORM_PREFIX}network.ipv6"}
"""IP family -> key of the label with the longest prefix that policies name around a pod."""
MAX_KEY_CHARACTERS: Final = 16_000
"""Maximum total length of a list of label keys that a cluster shares with the others of a mesh."""
ANY_CRITERION: Final = "*"
"""Stands for all criteria, if too many are pending to list them."""

ScopedKey = tuple[str, str]
"""A namespace, which is empty for all namespaces, and a label key."""


class PodCriterionKind(StrEnum):
    """Type of a :class:`PodCriterion`."""

    LABEL = "label"
    """A label key of the local cluster's pods."""
    PEER_LABEL = "peer"
    """A label key of the pods in those clusters that peer selectors cover by default."""
    MESH_LABEL = "mesh"
    """A label key of the pods in all clusters."""
    NETWORK = "network"
    """A prefix of an ``ipBlock`` or of ``networks``."""


class PodCriterion(NamedTuple):
    """A property by which a selector tells pods apart."""

    kind: PodCriterionKind
    namespace: str
    """The namespace to which the selector is limited; empty if it is not."""
    value: str

    @classmethod
    def parse(cls, text: str) -> "PodCriterion":
        """Parse the result of ``str``, or raise ValueError."""
        kind, namespace, value = text.split("/", 2)
        return cls(PodCriterionKind(kind), namespace, value)

    def __str__(self) -> str:
        return "/".join(self)

    @property
    def display_name(self) -> str:
        """The criterion, as messages name it."""
        return f"the {'network' if self.kind is PodCriterionKind.NETWORK else 'label'} {self.value}"


class PendingPods(Struct, frozen=True):
    """The pods whose identities do not include a criterion yet."""

    nodes: tuple[NodeName, ...]
    """The first few of their nodes."""
    is_overdue: bool = False
    """None of their nodes makes progress, so a change should not wait for them any longer."""


class Relabelling(Struct, frozen=True, omit_defaults=True):
    """The progress of moving running pods to identities with the criteria. Writer: the leader."""

    rules: tuple[str, ...] = ()
    """The setting ``labels``, from which other components know the keys that always count."""
    revision: Revision = Revision(0)
    """``pending`` covers the keys below ``counted/`` up to this revision."""
    pending: dict[str, PendingPods] = {}
    """By the text of each criterion, or ANY_CRITERION."""
    shared: tuple[ScopedKey, ...] = ()
    """The label keys that the other clusters of a mesh should count."""


def counted_keys(keys: Keys) -> str:
    """Return the key prefix of the criteria that count until their key expires."""
    return keys.all_identities + "counted/"


def relabelling_key(keys: Keys) -> str:
    """Return the key of :class:`Relabelling`."""
    return keys.all_identities + "relabelling"
