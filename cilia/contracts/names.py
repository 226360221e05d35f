"""Validates names that appear in etcd keys and NATS subjects, and text that is shown to users.

Names are validated on input. ``/`` separates the parts of a key, ``.`` separates the tokens of a
subject, and ``*`` and ``>`` are subject wildcards. A name may therefore contain none of these
characters, unless it is the last part of the key or subject.
"""

import re
import zlib
from collections.abc import Iterable
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.spelling import count_typos

LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
"""RFC 1123 label: nodes, pools, namespaces, clusters."""
SUBDOMAIN: Final = re.compile(r"(?=.{1,253}\Z)[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
"""RFC 1123 subdomain: policies, pods. Such a name is last in a key, and never in a subject."""
LABEL_IN_WORDS: Final = "lowercase letters, digits and '-', at most 63 characters"
SUBDOMAIN_IN_WORDS: Final = "lowercase letters, digits, '-' and '.', at most 253 characters"
OWNER_IN_WORDS: Final = f"Kind/name, such as Deployment/web, with a name of {SUBDOMAIN_IN_WORDS}"

_KIND_RE: Final = re.compile(r"[A-Za-z][-A-Za-z0-9]{0,62}")
_SUFFIX_CHARS: Final = "bcdfghjklmnpqrstvwxz2456789"
_POD_SUFFIX: Final = re.compile(rf"(-[{_SUFFIX_CHARS}]{{8,10}})?-[{_SUFFIX_CHARS}]{{5}}$|-\d+$")
"""Suffixes that Kubernetes controllers add to pod names."""

MAX_NODE_NAME_LENGTH: Final = 58
"""Maximum number of characters in a node name. ``agent.<name>`` must fit into a certificate's
common name.
"""
MAX_TEXT_LENGTH: Final = 1024
"""Maximum number of characters in the message or the author of a change."""
TEXT_IN_WORDS: Final = f"one line of at most {MAX_TEXT_LENGTH:,} printable characters"
POD_OF: Final = "pod of "
"""Prefix of the display name of a remote pod of which only the cluster is known."""


def is_label(text: str) -> bool:
    """Return True if the text is a valid name for a node, pool, namespace or cluster."""
    return LABEL.fullmatch(text) is not None


def is_subdomain(text: str) -> bool:
    """Return True if the text is a valid name for a policy or a pod."""
    return SUBDOMAIN.fullmatch(text) is not None


def is_owner(text: str) -> bool:
    """Return True if the text is a valid ``Kind/name`` of a pod's workload."""
    kind, _, name = text.partition("/")
    return _KIND_RE.fullmatch(kind) is not None and is_subdomain(name)


def node_name(in_kubernetes: str) -> NodeName:
    """Return Cilia's name for a Kubernetes node, whose name may have dots and 253 characters."""
    name = in_kubernetes.replace(".", "-")
    if len(name) > MAX_NODE_NAME_LENGTH:
        name = f"{name[: MAX_NODE_NAME_LENGTH - 9]}-{zlib.crc32(in_kubernetes.encode()):08x}"
    return NodeName(name)


def is_text(text: str) -> bool:
    """Return True if the text is safe to display as the name of a user, an owner or a file."""
    return len(text) <= MAX_TEXT_LENGTH and text.isprintable()


def in_cluster(cluster: str, name: str) -> str:
    """Return a name for display, prefixed with its cluster if that is a remote one."""
    return f"{cluster}/{name}" if cluster and name else name


def workload_name(pod: str) -> str:
    """Return a pod's ``namespace/name`` without the suffix that its controller adds."""
    return _POD_SUFFIX.sub("", pod)


def workload_of(pod: str, owner: str) -> str:
    """Return ``[[cluster/]namespace/]name`` of a pod with its workload's name in place of its own.

    ``owner`` is ``Kind/name``. Only if it is empty is the workload guessed from the pod's name.
    """
    return pod[: pod.rfind("/") + 1] + owner.partition("/")[2] if owner else workload_name(pod)


def display_key(key: str) -> str:
    """Return an object's key for display: ``Kind/name`` if the object has no namespace."""
    return key.replace("//", "/", 1)


def suggest(wrong: str, known: Iterable[str]) -> str:
    """Return ``; did you mean NAME?`` with the known name that is closest to ``wrong``, or an empty
    string if none is a near spelling or the same name with a namespace.
    """
    by_lower = {name.lower(): name for name in known}
    wrong = wrong[:MAX_TEXT_LENGTH].lower()
    near = [name for name in by_lower if name.endswith(f"/{wrong}")]
    if not near:
        typos = {name: count for name in by_lower if (count := count_typos(wrong, name)) is not None}
        near = sorted(typos, key=lambda name: (typos[name], -len(name), name))
    return f"; did you mean {by_lower[near[0]]}?" if near else ""
