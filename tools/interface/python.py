"""Lists public Python names, message fields and function arguments, for the compatibility check."""

import ast
import inspect
from collections.abc import Iterator
from enum import Enum
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from types import NoneType
from typing import Any, Final, get_type_hints
from urllib.parse import quote

from msgspec import Struct, structs

from tools.interface import Facts
from tools.interface.kinds import Direction, describe_annotation

_PUBLIC_PACKAGE: Final = Path("cilia/contracts")
_PUBLIC_NAMES: Final = (
    "cilia.bus:Bus",
    "cilia.bus:BusConfig",
    "cilia.bus:connect_bus",
    *(f"cilia.client.api:{name}" for name in ("connect", "Client", "Applied", "NotEnforced")),
    *(f"cilia.client.api:{name}" for name in ("Failure", "BadConfig", "BadInput", "Refused", "Unavailable")),
    "cilia.table.subscriber:ALL",
    "cilia.table.subscriber:TableSubscriber",
    "cilia.cluster.local:LocalCluster",
    "laboratory.cluster:LocalCluster",
    "laboratory.mesh:LocalMesh",
    "laboratory.partitions:cut",
)
"""Names outside of the contracts that the manual of some release offers."""


def list_public_names() -> Iterator[str]:
    """Yield the public names of the current directory's tree, as ``module:name``."""
    for path in sorted(_PUBLIC_PACKAGE.glob("[!_]*.py")):
        for statement in ast.parse(path.read_text()).body:
            match statement:
                case (
                    ast.ClassDef(name)
                    | ast.FunctionDef(name)
                    | ast.AnnAssign(ast.Name(name))
                    | ast.Assign([ast.Name(name)])
                ) if not name.startswith("_") and len(name) > 1:  # a single letter is a TypeVar
                    yield f"cilia.contracts.{path.stem}:{name}"
    for name in _PUBLIC_NAMES:
        path = Path(name.partition(":")[0].replace(".", "/"))
        if path.is_dir() or path.with_suffix(".py").exists():
            yield name


def describe_name(full_name: str) -> Facts:
    """Yield the facts about ``module:name``; none if it cannot be imported."""
    module, _, name = full_name.partition(":")
    try:
        value = resolve_name(full_name)
    except (ImportError, AttributeError):
        return
    yield f"python {module}", name
    if isinstance(value, import_module("cilia.contracts.tables").Table):
        yield "tables", value.name
        words = (*describe_annotation("key", value.key), *describe_annotation("row", value.row))
        yield from ((f"{Direction.BOTH} table {value.name}", word) for word in words)
    elif isinstance(value, type) and issubclass(value, Enum):
        yield from ((f"enum {full_name}", f"{each.name}={quote(str(each.value))}") for each in value)
    elif inspect.isfunction(value):
        yield from _arguments(full_name, value)
    elif isinstance(value, type):
        yield from _describe_class(full_name, value)


def describe_message(owner: str, kind: Any) -> Facts:
    """Yield how a Struct is encoded (``$``), and the type and the encoded name of each field."""
    config = kind.__struct_config__
    tag = f"={config.tag_field}/{config.tag}" if config.tag else ""
    yield owner, f"$:{'array' if config.array_like else 'object'}{tag}"
    for field in structs.fields(kind):
        yield from ((owner, word) for word in describe_annotation(field.name, field.type))
        if field.encode_name != field.name:
            yield owner, f"{field.name}:encoded={field.encode_name}"


def _describe_class(full_name: str, kind: Any) -> Facts:
    if issubclass(kind, Struct):
        yield from describe_message(f"{Direction.BOTH} {full_name}", kind)
    if not issubclass(kind, Exception):
        yield from _arguments(full_name, kind)
    for base in (each for each in kind.__mro__ if each.__module__.startswith(("cilia.", "laboratory."))):
        for name in vars(base):
            member = inspect.getattr_static(kind, name)
            if not name.startswith("_") and isinstance(member, property):
                yield f"members {full_name}", name
                yield from _signature_types(f"{full_name}.{name}", member.fget)
            elif not name.startswith("_") and inspect.isroutine(member):
                yield f"members {full_name}", name
                yield from _arguments(f"{full_name}.{name}", getattr(kind, name))


def _arguments(full_name: str, function: Any) -> Facts:
    """Yield the parameters in order. ``=`` marks a default, and keyword-only ones follow ``*``."""
    owner = f"arguments {full_name}"
    yield owner, "("
    for each in inspect.signature(function).parameters.values():
        if each.kind == each.KEYWORD_ONLY:
            yield owner, "*"
        if each.name != "self" and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield owner, each.name + ("" if each.default is each.empty else "=")
    yield owner, ")"
    if not isinstance(function, type) or issubclass(function, tuple):
        yield from _signature_types(full_name, function)
    else:
        yield from _signature_types(full_name, inspect.getattr_static(function, "__init__"))


def _signature_types(full_name: str, function: Any) -> Facts:
    for name, annotation in get_type_hints(function).items():
        if name != "return" or annotation is not NoneType:  # no caller depends on getting None
            direction = Direction.OUTPUT if name == "return" else Direction.INPUT
            yield from ((f"{direction} {full_name}", word) for word in describe_annotation(name, annotation))
