"""Generates the lists of calls and tables from their declarations in ``cilia/contracts``."""

import ast
import re
from collections.abc import Iterable, Iterator
from functools import cache
from importlib import import_module
from itertools import pairwise
from typing import Any, Final, get_args

from msgspec import Struct
from msgspec.structs import fields

from cilia.contracts.calls import COMPONENTS, Call
from cilia.contracts.catalog import all_tables
from cilia.contracts.channels import Channel
from cilia.contracts.distribution import Beacon, Delta, DeltaBatch, SnapshotChunk, SnapshotRequest
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import NodeMessage, SignedMessage
from cilia.contracts.permissions import on_the_bus
from cilia.contracts.principals import Principal, Role
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Table
from tools.reference.markdown import links, sentence, table
from tools.tree import ROOT

_SUBJECTS: Final = Subjects("local")
_CALLS: Final = """\
# Calls

A call is a [JSON request on NATS](integration.md#requests). Its subject is
`cilia.v1.<cluster>.request.<component>.<call>`, or `cilia.v1.<cluster>.node.<node>.<call>` for an agent.
Agents also accept their calls on their Unix socket, with one JSON object per line.

The *callers* are the roles that NATS permits with TLS. `components` means all control-plane components except
hubble, which may do the same as an observer. `<node>` and `<author>` must match the request. An agent may
name only its own node, and an admin only itself as the author. Each call links to the file that declares it."""
_TABLES: Final = """\
# Tables

A table is a set of rows that one component publishes on NATS. Components, admins and observers may read every
table. A table has the single shard `all`, unless this list says otherwise. See
[how to read a table](integration.md#tables) and [the protocol](../internals/tables.md)."""
_FIELD_ORDER: Final = """\
## Field order

Each type is a msgpack array with its fields at these indexes. A type without indexes is a map. A later
release may append fields, and an earlier one may lack the last fields."""


@cache
def read_declarations() -> tuple[tuple[Any, str, str], ...]:
    """Return each declared call, table and channel, with its module's name and its docstring."""
    found = []
    for path in sorted((ROOT / "cilia/contracts").glob("[!_]*.py")):
        names = vars(import_module(f"cilia.contracts.{path.stem}"))
        for statement, following in pairwise((*ast.parse(path.read_text()).body, None)):
            match statement:
                case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                    if isinstance(names[name], Call | Table | Channel):
                        text = ast.literal_eval(following.value) if isinstance(following, ast.Expr) else ""
                        found.append((names[name], path.stem, text))
    return tuple(found)


def render_calls() -> Iterator[str]:
    """Yield the blocks of the page of calls."""
    sections: dict[str, list[tuple[str, ...]]] = {}
    calls = (each for each in read_declarations() if isinstance(each[0], Call))
    for call, module, text in sorted(calls, key=lambda each: (each[0].component, each[0].name)):
        name = _link(call.name + signer_suffix(call, "<node>", "<author>"), module)
        types = f"{_type_name(call.request)} -> {_type_name(call.reply)}"
        heading = "all components" if call.component == "*" else call.component
        sections.setdefault(heading, []).append((name, types, _callers(call), summarize(text or call.request.__doc__)))
    yield _CALLS
    yield links(sections)
    for heading, rows in sections.items():
        yield f"## {heading}"
        if heading == "agent":
            yield "Agents also serve the calls of all components, with their own `status`. Components may send them all."
        yield table(("call", "request -> reply", "callers", "purpose"), rows)


def render_tables() -> Iterator[str]:
    """Yield the blocks of the page of tables."""
    declared = {each: (module, text) for each, module, text in read_declarations()}
    rows = []
    for each in all_tables():
        module, text = declared[each]
        types = f"{_type_name(each.key)} -> {_type_name(each.row)}"
        content = re.sub(r" Writer: [^.]*\.", "", summarize(text or each.row.__doc__ or ""))
        rows.append((_link(each.name, module), each.owner, types, each.readers.value, content))
    yield _TABLES
    yield table(("table", "writer", "key -> row", "an agent may read", "content"), rows)
    yield _FIELD_ORDER
    messages: tuple[type[Struct], ...] = (SnapshotRequest, SnapshotChunk, Delta, DeltaBatch, Beacon)
    structs = _find_structs([*messages, *(kind for each in all_tables() for kind in (each.key, each.row))])
    ordered = (*messages, *sorted(structs.difference(messages), key=lambda kind: kind.__name__))
    yield table(("type", "fields"), ((_type_name(kind), _list_fields(kind)) for kind in ordered))


def _find_structs(kinds: Iterable[Any]) -> set[type[Struct]]:
    """Return the structs among some types, and all that those types contain."""
    found, left = set[type[Struct]](), list(kinds)
    while left:
        left += get_args(kind := left.pop())
        if isinstance(kind, type) and issubclass(kind, Struct) and kind not in found:
            found.add(kind)
            left += (field.type for field in fields(kind))
    return found


def _list_fields(kind: type[Struct]) -> str:
    listed = []
    for index, field in enumerate(fields(kind)):
        position = f"{index} " if kind.__struct_config__.array_like else ""
        nested = f" ({_type_name(field.type)})" if _find_structs([field.type]) else ""
        listed.append(f"{position}`{field.encode_name}`{nested}")
    return ", ".join(listed)


def may_call(role: Role, call: Call[Any, Any]) -> bool:
    """Return True if NATS lets a role make a call in its own name."""
    if call.component == Role.AGENT:
        subject = _SUBJECTS.node(NodeName(role), call.name)
    else:
        component = Role.POLICY if call.component == "*" else call.component
        subject = _SUBJECTS.request(component, call.name + signer_suffix(call, role, role))
    return _publishable(role).fullmatch(subject) is not None


@cache
def _publishable(role: Role) -> re.Pattern[str]:
    permissions = on_the_bus(_SUBJECTS, Principal(role, role))
    return match_subjects(permissions.publish if permissions else ())


def match_subjects(patterns: Iterable[str]) -> re.Pattern[str]:
    """Return an expression for the subjects that match any of these NATS wildcards."""
    subjects = "|".join(map(re.escape, patterns))
    return re.compile(subjects.replace(r"\*", "[^.]+").replace(">", ".+"))


def _callers(call: Call[Any, Any]) -> str:
    roles = {role for role in Role if role is not Role.HUBBLE and may_call(role, call)}
    return ", ".join(sorted({*(roles - COMPONENTS), "components"} if roles >= COMPONENTS else roles))


def signer_suffix(call: Call[Any, Any], node: str, author: str) -> str:
    """Return the end of a signed call's subject: a dot, and ``node`` or ``author``."""
    if call.component == Role.AGENT or not issubclass(call.request, SignedMessage):
        return ""
    return f".{node if issubclass(call.request, NodeMessage) else author}"


def _link(name: str, module: str) -> str:
    return f"[`{name}`](../../cilia/contracts/{module}.py)"


def _type_name(kind: object) -> str:
    name = kind.__name__ if isinstance(kind, type) else re.sub(r"\w+\.", "", str(kind))
    return f"`{name}`"


def summarize(docstring: str) -> str:
    """Return the first paragraph as Markdown, without a leading call name or "Request to"."""
    text = re.sub(r"^([^:.`]*``[^:]*``: |Request to )", "", " ".join(docstring.partition("\n\n")[0].split()))
    return sentence(re.sub(r":\w+:`(?:~[\w.]*\.)?", "`", text).replace("``", "`"))
