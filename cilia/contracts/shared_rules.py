"""Defines the *shared form* of the table RESOLVED, which stores rules for many pods only once.

The shard SHARED_RULES has the specs with wide subjects. A *layered* subject's shard has its other
specs and the row RULES_REFERENCE. An agent combines these two layers into policy map entries
(cilia/model/policy/engine/combination.py), and programs none of their rows. A shard without the
reference is complete. See docs/internals/policy-forms.md.
"""

from collections.abc import Mapping
from enum import IntEnum
from hashlib import blake2b
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.tables import PolicyEntry, PolicyKey, Row

SHARED_RULES: Final = Identity(250)
"""Number of the shard of the shared layer. It has rows exactly while the form is shared."""
RULES_REFERENCE: Final = PolicyKey(False, SHARED_RULES, 0, 0, 0)
"""Key of the row whose ``source`` is a :class:`LayeredSubject`."""
CHUNK_BYTES: Final = 32_768
"""Maximum size of the part of a record that one row holds."""

NamedPorts = tuple[tuple[str, int, int], ...]
"""Names, each with an IP protocol and a port."""


class RowKind(IntEnum):
    """The ``protocol`` in the key of a layer's row.

    All kinds but PEER are chunks of a msgpack *record*, in ``source``. The key's ``identity`` is
    the record's :func:`digest`, and its ``port`` counts the chunks.
    """

    PEER = 0
    """``peer_set`` is the digest of the membership of the key's identity."""
    MEMBERSHIP = 1
    SPEC = 2
    ENFORCEMENT = 3


def digest(content: bytes) -> int:
    """Return a hash that fits into 63 bits and is larger than any identity."""
    return int.from_bytes(blake2b(content, digest_size=8).digest(), "big") >> 2 | 1 << 62


def is_layered(rows: Mapping[PolicyKey, PolicyEntry]) -> bool:
    """Return True if a subject's rows must be combined with the shared layer."""
    return RULES_REFERENCE in rows


class Enforcement(Row, frozen=True):
    """The cluster's settings that affect entries; see cilia/model/policy/engine/options.py."""

    mode: str
    audit: bool
    admit_host: bool
    probes_pass: bool
    peer_clusters: str


class LayeredSubject(Row, frozen=True):
    """The properties of a subject on which the shared specs depend."""

    labels: tuple[int, ...]
    """Digests of each label with and without its value, under its source and under ``any``."""
    ports: NamedPorts


class SelectorText(Row, frozen=True):
    """A selector by labels; see cilia/model/policy/engine/rules.py."""

    requirements: tuple[tuple[str, str, str, tuple[str, ...]], ...]
    clusters: str | None
    is_remote_only: bool
    is_source_cidr: bool


class LayerSelector(Row, frozen=True):
    """A selector of peers."""

    number: int
    """The digest by which memberships refer to it."""
    selects_all_pods: bool
    limits_pods: bool
    """Its spec denies or authenticates local pods with it."""
    text: SelectorText | None
    """Present only if it limits pods, or tests nothing but their cluster."""


class LayerRule(Row, frozen=True):
    """A rule; see cilia/model/policy/engine/rules.py."""

    egress: bool
    deny: bool
    peers: tuple[int, ...] | None
    """Indexes into its spec's selectors."""
    ports: tuple[tuple[int, int, int], ...] | None
    """IP protocol, first port and last port."""
    port_names: tuple[tuple[int, str], ...]
    fqdns: tuple[str, ...]
    dns: tuple[str, ...]
    authentication: str
    layer7: Layer7Rule | None
    action: str | None = None
    ip_version: int = 0


class LayerSpec(Row, frozen=True):
    """A spec with unmerged rules; see cilia/model/policy/engine/bound_specs.py."""

    policy: str
    subject: tuple[tuple[bool, tuple[int, ...]], ...]
    """Digests of labels, of which a subject has one (True) or none. Only shared specs need them."""
    isolates_ingress: bool
    isolates_egress: bool
    audit: bool
    selectors: tuple[LayerSelector, ...]
    rules: tuple[LayerRule, ...]
    listed: tuple[tuple[bool, int], ...]
    presumed: tuple[LayerRule, ...]
    tier: str | None = None
    priority: int = 0


class Membership(Row, frozen=True):
    """The selectors of one layer that select a peer.

    A pod has no row if it is selected only as one of all pods of its cluster.
    """

    selectors: tuple[int, ...] = ()
    ports: NamedPorts = ()
    """The peer's ports that the layer's egress rules name."""
    is_host: bool = False
    is_pod: bool = False
    """It is a pod of the local cluster."""
    remoteness: int = 0
    cluster: str = ""
