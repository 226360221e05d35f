"""Describes settings to users, in ``--help`` and in docs/reference/settings.md.

A setting's description is the docstring below its field. Its unit follows from the end of its name,
and its choices from its type. Python discards the docstrings of fields, so they are read from the
source files, which a wheel contains. A normal start reads none of them.
"""

import ast
import inspect
import os
import socket
from enum import Enum
from functools import cache
from itertools import pairwise
from pathlib import Path
from types import UnionType
from typing import Annotated, Final, Literal, get_args, get_origin

_UNITS: Final = {
    "_bytes_per_second": "bytes/second",
    "_per_second": "number/second",
    "_rate": "number/second",
    "_event_limit": "number/second",
    "_seconds": "seconds",
    "_hours": "hours",
    "_days": "days",
    "_bits": "bits",
    "_bytes": "bytes",
    "_mtu": "bytes",
    "_mebibytes": "mebibytes",
    "_share": "fraction",
    "_ratio": "fraction",
    "_port": "port",
    "_ports": "port",
}
"""Units of numbers, by the last words of the setting's name. The first match applies."""


def describe_class(owner: type) -> str:
    """Return the docstring of a class as one line of Markdown."""
    return _one_line(owner.__doc__ or "")


def describe_field(owner: type, name: str) -> str:
    """Return a field's own or inherited docstring as one line of Markdown; empty if it has none."""
    return next((text for base in owner.__mro__ if (text := _read_docstrings(base).get(name))), "")


def describe_choices(kind: object) -> dict[str, str]:
    """Return the values that a closed type allows, each with its docstring if it has one."""
    kind = _element_type(kind)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return {each.value: describe_field(kind, each.name) for each in kind}
    if kind is bool:
        return {"true": "", "false": ""}
    return dict.fromkeys(get_args(kind), "") if get_origin(kind) is Literal else {}


def describe_value(name: str, kind: object) -> str:
    """Return the unit or choices of a setting, as in ``SECONDS``, ``{a,b}`` or ``PORT,...``."""
    element = _element_type(kind)
    if choices := describe_choices(kind):
        form = "{" + ",".join(choices) + "}"
    elif element in (int, float):
        form = next((unit for end, unit in _UNITS.items() if f"_{name}".endswith(end)), "number").upper()
    else:
        form = "PATH" if element is Path or name.endswith(("file", "directory", "socket")) else "TEXT"
    return f"{form},..." if get_origin(kind) is tuple else form


def describe_default(value: object) -> str:
    """Return a default as it is written in a flag; empty if the setting has no value."""
    if isinstance(value, tuple):
        return ",".join(map(describe_default, value))
    if isinstance(value, bool):
        return str(value).lower()
    if value == f"{socket.gethostname()}-{os.getpid()}":
        return "HOSTNAME-PID"
    return "" if value is None else str(value)


def _element_type(kind: object) -> object:
    """Return ``T`` for ``tuple[T, ...]``, ``T | None`` and ``Annotated[T, ...]``."""
    return _element_type(get_args(kind)[0]) if get_origin(kind) in (tuple, UnionType, Annotated) else kind


@cache
def _read_docstrings(owner: type) -> dict[str, str]:
    try:
        module = ast.parse(Path(inspect.getfile(owner)).read_bytes())
    except (OSError, TypeError, SyntaxError, ValueError):  # a built-in class, or only bytecode
        return {}
    classes = {node.name: node.body for node in module.body if isinstance(node, ast.ClassDef)}
    found = {}
    for pair in pairwise(classes.get(owner.__qualname__, ())):
        match pair:
            case ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                found[name] = _one_line(text)
    return found


def _one_line(docstring: str) -> str:
    return " ".join(docstring.split()).replace("``", "`")
