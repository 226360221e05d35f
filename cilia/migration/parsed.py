"""Parses the valid objects of a cluster, for the checks that look at several objects together."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import TypeVar

from cilia.manifests.documents import Field
from cilia.manifests.errors import BadPolicy
from cilia.migration.fields import text_at

T = TypeVar("T")


def parse_valid(
    objects: Sequence[Field], kinds: Collection[str], parse: Callable[[Field, str], T]
) -> Iterator[tuple[Field, T]]:
    """Yield the valid objects of some kinds. Each invalid object has a finding of its own."""
    for at in objects:
        if text_at(at, "kind") in kinds:
            at.document.is_imported = at.document.allow_unenforced = True
            with suppress(BadPolicy):
                yield at, parse(at, "default")
