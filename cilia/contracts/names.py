"""Names that become parts of keys and subjects, and texts that people see: what each may be.

They are checked where they enter. A key ends its parts with ``/``, a subject with ``.``, and ``*``
and ``>`` mean others' subjects, so no name holds one of them unless it stands last.
"""

import re
import zlib
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

from cilia.contracts.ids import NodeName

LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
"""RFC 1123 label: nodes, pools, namespaces, clusters."""
SUBDOMAIN: Final = re.compile(r"(?=.{1,253}\Z)[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
"""RFC 1123 subdomain: policies, pods. It stands last in keys, and in no subject."""
LABEL_IN_WORDS: Final = "small letters, digits and '-', at most 63 characters"
SUBDOMAIN_IN_WORDS: Final = "small letters, digits, '-' and '.', at most 253 characters"

_RANDOM: Final = "bcdfghjklmnpqrstvwxz2456789"
_COPY: Final = re.compile(rf"(-[{_RANDOM}]{{8,10}})?-[{_RANDOM}]{{5}}$|-\d+$")
"""Endings that Kubernetes' controllers give to the names of pods."""

LONGEST_NODE: Final = 58
"""Characters of a node's name that, after ``agent.``, fit into a certificate's common name."""
MOST_TEXT: Final = 1024
TEXT_IN_WORDS: Final = f"one line of at most {MOST_TEXT:,} printable characters"
POD_OF: Final = "pod of "
"""Beginning of the name of a remote cluster's pods of which nothing more is known."""


def is_label(text: str) -> bool:
    """Tell whether a text may be the name of a node, a pool, a namespace or a cluster."""
    return LABEL.fullmatch(text) is not None


def is_subdomain(text: str) -> bool:
    """Tell whether a text may be the name of a policy or a pod."""
    return SUBDOMAIN.fullmatch(text) is not None


def node_name(in_kubernetes: str) -> NodeName:
    """Return our name of a node of Kubernetes, whose names may have dots and 253 characters."""
    name = in_kubernetes.replace(".", "-")
    if len(name) > LONGEST_NODE:
        name = f"{name[: LONGEST_NODE - 9]}-{zlib.crc32(in_kubernetes.encode()):08x}"
    return NodeName(name)


def is_text(text: str) -> bool:
    """Tell whether a text may name a person, an owner or a file: it is shown to people."""
    return len(text) <= MOST_TEXT and text.isprintable()


def in_cluster(cluster: str, name: str) -> str:
    """Return a name as people read it: with its cluster in front, if that is a remote one."""
    return f"{cluster}/{name}" if cluster and name else name


def workload_name(pod: str) -> str:
    """Return ``namespace/name`` of a pod without the ending that its controller gives each copy."""
    return _COPY.sub("", pod)


def suggest(wrong: str, known: Iterable[str]) -> str:
    """Return ``; did you mean NAME?`` for the known name that is most like a wrong one; an empty
    text if none is like it.
    """
    by_lower = {name.lower(): name for name in known}
    wrong = wrong[:MOST_TEXT].lower()
    near = [name for name in by_lower if name.endswith(f"/{wrong}")] or get_close_matches(wrong, by_lower, 1, 0.65)
    return f"; did you mean {by_lower[near[0]]}?" if near else ""
