"""Parses the DNS names given to ``cilia policy explain``, and matches them against rules."""

import re
from collections.abc import Sequence
from typing import Final

from cilia.manifests.errors import PolicyError
from cilia.model.dns.patterns import matches, normalize_name

ROOT: Final = "."
MAX_NAME_CHARACTERS: Final = 253
_NAME_RE: Final = re.compile(r"[-_?a-z0-9]{1,63}(\.[-_?a-z0-9]{1,63})*")
"""Flows show any other byte as a question mark."""
_SEARCH_SUFFIX: Final = re.compile(r"\.[^.]+\.svc(\..*)?$")


class BadName(PolicyError):
    """A text is not a DNS name, or a name does not apply to the flow."""

    def __init__(self, field: str, text: str, reason: str = "is not a DNS name, such as api.example.com") -> None:
        super().__init__(f"{field} {text!r}: {reason}")


def is_name(text: str) -> bool:
    """Return True for a normalized name other than the root."""
    return len(text) <= MAX_NAME_CHARACTERS and bool(_NAME_RE.fullmatch(text))


def read_name(field: str, text: str) -> str:
    """Return a normalized name. The root stays a dot.

    Raises:
        BadName: The text is not a name.
    """
    if text != ROOT and not is_name(normalize_name(text)):
        raise BadName(field, text)
    return normalize_name(text) or ROOT


def external_name(text: str) -> str:
    """Return the DNS name that a destination stands for, or an empty string if it is not one.

    A name needs a dot and must not end in a number, so a mistyped pod or address stays an error.

    Raises:
        BadName: It is the name of a Service.
    """
    name = normalize_name(text)
    if "." not in text or not is_name(name) or name.rpartition(".")[2][0].isdigit():
        return ""
    match name.split("."):
        case [service, namespace, "svc", *_]:
            advice = f"use one of its pods, or service/{namespace}/{service} in a running cluster"
            raise BadName("destination", text, f"is a Service, to which toFQDNs does not apply; {advice}")
    return name


def without_search_suffix(name: str) -> str:
    """Return a name without ``.<namespace>.svc.<domain>``, a pod's first search domain."""
    return _SEARCH_SUFFIX.sub("", name)


def matches_any(patterns: Sequence[str], name: str) -> bool:
    """Return True if a pattern matches a name. A star in a recorded name is an unknown label."""
    name = normalize_name(name).replace("*", "_")
    return name in patterns or any(matches(each, name) for each in patterns if "*" in each)


def name_selector(name: str) -> dict[str, str]:
    """Return the element of ``toFQDNs`` or ``rules.dns`` for a name or a pattern."""
    return {"matchPattern" if "*" in name else "matchName": name}
