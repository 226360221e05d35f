"""Lists public Python names, message fields and function arguments, for the compatibility check."""

import inspect
import re
from collections.abc import Iterator
from enum import Enum
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from types import NoneType
from typing import Any, Final, get_args, get_origin, get_type_hints
from urllib.parse import quote

from msgspec import Struct, structs

from cilia.contracts.calls import Call
from cilia.contracts.channels import Channel
from cilia.contracts.messages import Problem
from cilia.contracts.tables import Table
from tools.interface import Facts
from tools.interface.kinds import Direction, describe_annotation

_SHOWN_NAMES: Final = (
    *(f"cilia.bus:{name}" for name in ("Bus", "BusConfig", "connect_bus")),
    *(f"cilia.client.api:{name}" for name in ("connect", "Client", "Applied", "NotEnforced")),
    *(f"cilia.client.api:{name}" for name in ("Failure", "BadConfig", "BadInput", "Refused", "Unavailable")),
    "cilia.table.subscriber:ALL",
    "cilia.table.subscriber:TableSubscriber",
)
"""The manual's names besides the calls, tables and channels, and their messages."""


def list_public_names() -> Iterator[str]:
    """Yield the Python names that the manual shows, as ``module:name``."""
    yield from _SHOWN_NAMES
    messages: set[type] = set()
    _add_messages(Problem, messages)
    for path in sorted(Path("cilia/contracts").glob("[!_]*.py")):
        module = import_module(f"cilia.contracts.{path.stem}")
        for name in re.findall(r"^([A-Z]\w+)(?::.*)? =", path.read_text(), re.MULTILINE):
            if isinstance(declared := getattr(module, name), (Call, Table, Channel)):
                yield f"{module.__name__}:{name}"
                for role in ("request", "reply", "key", "row", "message"):
                    _add_messages(getattr(declared, role, None), messages)
    yield from sorted(f"{each.__module__}:{each.__name__}" for each in messages)


def _add_messages(annotation: Any, found: set[type]) -> None:
    """Add the messages and enums that a type consists of."""
    kind = get_origin(annotation) or annotation
    if isinstance(kind, type) and issubclass(kind, (Struct, Enum)) and kind not in found:
        found.add(kind)
        for field in structs.fields(kind) if issubclass(kind, Struct) else ():
            _add_messages(field.type, found)
    for each in get_args(annotation):
        _add_messages(each, found)


def describe_name(full_name: str) -> Facts:
    """Yield the facts about ``module:name``; none if it cannot be imported."""
    module, _, name = full_name.partition(":")
    try:
        value = resolve_name(full_name)
    except (ImportError, AttributeError):
        return
    yield f"python {module}", name
    if isinstance(value, Table):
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
    for base in (each for each in kind.__mro__ if each.__module__.startswith("cilia.")):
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
