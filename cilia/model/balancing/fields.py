"""Parses and validates the fields that Services, EndpointSlices and pools have in common."""

from collections.abc import Hashable, Iterable
from typing import Final, TypeVar

from cilia.contracts.names import LABEL_IN_WORDS, SUBDOMAIN_IN_WORDS, is_label, is_subdomain
from cilia.contracts.protocols import TRANSPORTS
from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.annotations import read_annotations
from cilia.model.policy.engine.rules import Operator
from cilia.model.policy.language.ports import LAST_PORT
from cilia.model.policy.language.selectors import KeyReader, kubernetes_key, read_label_value, read_selector

T = TypeVar("T")
MAX_WEIGHT: Final = 0xFFFF
"""Maximum weight of a backend."""
_TERM_FORMATS: Final = {
    Operator.IN: "{} in ({})",
    Operator.NOT_IN: "{} notin ({})",
    Operator.EXISTS: "{}",
    Operator.ABSENT: "!{}",
}


def read_port(at: Field) -> int:
    """Read the number of a port."""
    return at.integer(1, LAST_PORT)


def read_protocol(at: Field) -> int:
    """Read TCP, UDP or SCTP, and return its IP protocol number."""
    return int(TRANSPORTS[at.one_of(tuple(TRANSPORTS))])


def read_label(at: Field) -> str:
    """Read an RFC 1123 label (a name without dots), or an empty string."""
    if at.text() and not is_label(at.text()):
        at.refuse(f"is not a valid name: {LABEL_IN_WORDS}")
    return at.text()


def read_subdomain(at: Field) -> str:
    """Read a name that may have dots."""
    if not is_subdomain(at.text()):
        at.refuse(f"is not a valid name: {SUBDOMAIN_IN_WORDS}")
    return at.text()


def read_labels(at: Field) -> dict[str, str]:
    """Read labels. A null value is rejected, because dropping the label would widen a selector."""
    labels = at.mapping()
    fields = {key: labels.require(key) for key in (at.value if isinstance(at.value, dict) else ())}
    return {kubernetes_key(item, key)[1]: read_label_value(item) for key, item in fields.items()}


def read_selector_text(at: Field, read_key: KeyReader = kubernetes_key) -> str:
    """Read a label selector; return it in the syntax of ``kubectl -l``."""
    terms = read_selector(at, read_key).requirements
    return ",".join(_TERM_FORMATS[each.operator].format(each.key, ",".join(each.values)) for each in terms)


def read_spec(body: Mapping, *fields: str, annotations: tuple[str, ...] = ()) -> Mapping:
    """Return an object's ``spec``, which may have only the given fields."""
    read_annotations(body, annotations)
    return body.only("apiVersion", "kind", "metadata", "spec", "status").require("spec").mapping().only(*fields)


def read_choice(body: Mapping, key: str, choices: dict[str, T], default: T) -> T:
    """Read a field whose value must be a key of ``choices``, and return the value for that key."""
    found = body.get(key)
    return default if found is None else choices[found.one_of(tuple(choices))]


def forbid(body: Mapping, keys: Iterable[str], reason: str) -> None:
    """Reject the given fields with ``reason``, unless they are absent, empty, 0 or false."""
    for key in keys:
        if (found := body.get(key)) is not None and found.value:
            found.refuse(reason)


def limit(body: Mapping, key: str, most: int) -> None:
    """Refuse a list that is too long."""
    if (found := body.get(key)) is not None and isinstance(found.value, list) and len(found.value) > most:
        found.refuse(f"has {len(found.value):,} elements; at most {most:,} are allowed")


def refuse_repeats(body: Mapping, key: str, field: str, values: Iterable[Hashable]) -> None:
    """Reject a list element that duplicates an earlier element.

    Args:
        field: Field of the element at which the error is reported, if the element has that field.
        values: The value to compare for each element. None never counts as a duplicate.
    """
    seen: dict[Hashable, int] = {}
    for index, value in enumerate(values):
        if value is not None and seen.setdefault(value, index) != index:
            item = body.require(key).items()[index]
            inner = item.mapping().get(field) if isinstance(item.value, dict) else None
            (inner or item).refuse(f"is a duplicate: {key}[{seen[value]}] has the same {field}")
