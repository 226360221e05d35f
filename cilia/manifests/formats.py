"""The description of a kind's manifests, which the kind's own module provides."""

from collections.abc import Callable
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, Generic, TypeVar

from cilia.contracts.kinds import Kind
from cilia.manifests.documents import Mapping
from cilia.manifests.schemas import Schema

T = TypeVar("T")


@dataclass(frozen=True)
class Format(Generic[T]):
    """A kind's parser and its CRD schema."""

    read: Callable[[Mapping, str, str], T]
    """Takes an object, its name and its namespace. Raises BadPolicy if the object is invalid."""
    fields: dict[str, Schema] = field(default_factory=dict)
    """The schemas of the top-level fields, such as ``spec``; empty if Cilia installs no CRD."""
    rules: dict[str, str] = field(default_factory=dict)
    """Error message -> CEL rule for the entire object. Without rules, ``spec`` is required."""
    category: str = ""
    """A name besides ``cilium`` under which ``kubectl get`` lists the kind."""
    columns: tuple[Schema, ...] = ()
    """Columns of ``kubectl get``, besides the conditions and the age."""
    annotations: tuple[str, ...] = ()
    """The annotations that have an effect."""


def load_format(kind: Kind) -> Format[Any]:
    """Import the format of a kind."""
    module, _, name = kind.format.partition(":")
    found: Format[Any] = getattr(import_module(f"cilia.model.{module}"), name)
    return found
