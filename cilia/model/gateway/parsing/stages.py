"""Decides whether a bad value rejects an object, or only shows in its status.

An object from a file is rejected if an API server would reject it. An object from Kubernetes is
always stored, because its previous version would otherwise keep serving.
"""

import re
from collections.abc import Callable
from datetime import datetime
from typing import Final, NoReturn, TypeVar

from msgspec.structs import replace

from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy
from cilia.manifests.formats import Format
from cilia.model.gateway.objects import GatewayObject

T = TypeVar("T")
G = TypeVar("G", bound=GatewayObject)
_LIST_PREFIX: Final = re.compile(r"^(items)?\[\d+\]\.")


class Unsupported(BadPolicy):
    """An API server accepts the value, but Cilia cannot carry it out."""


def unsupported(at: Field, reason: str) -> NoReturn:
    """Raise :class:`Unsupported` for a value."""
    place = at.document.place(at.path)
    raise Unsupported(source=at.document.source, path=at.path, value=at.value, reason=reason, place=place)


def describe(at: Field, reason: str) -> str:
    """Return a message for a status, with a field's path and value."""
    return _LIST_PREFIX.sub("", BadPolicy(source="", path=at.path, value=at.value, reason=reason).without_place)


def describe_ignored(body: Mapping, *keys: str) -> tuple[str, ...]:
    """Return a warning for each of the fields that is set."""
    return tuple(describe(at, "has no effect in Cilia") for key, at in body if key in keys and at.value)


def is_admitted(at: Field) -> bool:
    """Return True if the object can no longer be rejected."""
    return at.document.is_imported or at.document.is_stored


def attempt(at: Field, read: Callable[[], T], fallback: T) -> tuple[T, str]:
    """Return what ``read`` returns, or the fallback and a problem for the object's status."""
    try:
        return read(), ""
    except BadPolicy as error:
        if not is_admitted(at) and not all(isinstance(each, Unsupported) for each in (error, *error.others)):
            raise
        return fallback, _LIST_PREFIX.sub("", error.without_place)


def staged(kind: type[G], *stages: Callable[[Mapping, G], G]) -> Format[G]:
    """Return a format whose stages each add fields. A failed stage sets the object's problem."""

    def run(stage: Callable[[Mapping, G], G], body: Mapping, found: G) -> G:
        result, problem = attempt(body.at, lambda: stage(body, found), found)
        return replace(result, problem=found.problem or problem) if problem else result

    def read(body: Mapping, name: str, namespace: str) -> G:
        found = run(_read_metadata, body, kind(name=name, namespace=namespace))
        for stage in stages:
            found = run(stage, body, found)
        return found

    return Format(read)


def _read_metadata(body: Mapping, found: G) -> G:
    if not is_admitted(body.at):
        return found
    metadata = body.inner("metadata")
    generation = metadata.read("generation", lambda at: at.integer(0, 2**63 - 1), 0)
    return replace(found, generation=generation, created_seconds=metadata.read("creationTimestamp", _read_time, 0))


def _read_time(at: Field) -> int:
    try:
        return int(datetime.fromisoformat(at.text()).timestamp())
    except ValueError:
        at.refuse("must be a time, such as 2026-01-31T12:00:00Z")
