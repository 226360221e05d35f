"""Lists the CLI's commands, flags, choices and JSON fields, for the compatibility check."""

import argparse
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import Final

from msgspec import inspect

from tools.interface import Facts
from tools.interface.kinds import Direction, Schema, describe_schema

_MANY: Final = 3
"""Number of positional arguments that are recorded for one that takes any number."""
_CHANGE: Final = ("contracts.messages:PoliciesChanged", "contracts.messages:Realised")
_UNDECLARED_RESULTS: Final = {
    **{f"policy {verb}": _CHANGE for verb in ("apply", "delete", "rollback", "promote", "audit")},
    **{f"endpoint {verb}": ("contracts.agent:LocalEndpoint",) for verb in ("get", "create", "relabel", "audit")},
    **{f"identity {verb}": ("[] identity,labels,reserved",) for verb in ("list", "get")},
    "cluster status": ("[] cluster,process,pid,state",),
    "endpoint list": ("[] contracts.tables:Endpoint",),
    "flows": ("[] contracts.flows:RecordedFlow",),
    "ip list": ("[] address,owner,kind,identity,node",),
    "map get": ("[] key,value",),
    "map list": ("[] contracts.agent:MapSummary",),
    "monitor": ("contracts.messages:Flow",),
    "node list": ("[] contracts.tables:Node",),
    "policy blame": ("contracts.history:Blamed",),
    "policy diff": ("policy.whatif:PolicyDiff",),
    "policy explain": ("contracts.explanations:Explained",),
    "policy generate": ("policy.proof:Proposal",),
    "policy get": ("contracts.agent:EndpointPolicy",),
    "policy history": ("contracts.history:PolicyHistory",),
    "policy list": ("[] contracts.tables:PolicyObject",),
    "policy mode": (*_CHANGE, "mode,audit"),
    "policy shadow": (".* policy.whatif:PolicyDiff", "contracts.flows:ShadowVerdict"),
    "policy test": (
        "flows,coverage_percent,missed,broken",
        ".broken[] case,source,destination,port,expected,explained",
        ".broken[].explained contracts.explanations:Explained",
    ),
    "policy unused": ("used,unused", ".used[] policy.usage:RuleUse", ".unused[] policy.usage:RuleUse"),
    "policy verdicts": ("verdicts", ".verdicts[] policy.verdicts:VerdictRow"),
    "policy watch": ("commands.watch:Synced",),
    "status": (".* contracts.agent:AgentStatus",),
    "version": ("cilia",),
}
"""JSON results of 12a859c, whose commands do not declare their types."""
_PLAIN_TYPES: Final[dict[type, str]] = {
    inspect.NoneType: "null",
    inspect.BoolType: "boolean",
    inspect.IntType: "integer",
    inspect.FloatType: "number",
    inspect.StrType: "string",
}


def collect_commands() -> Facts:
    """Yield the subcommands, flags and choices of each command, and the fields of its result."""
    has_schema = Path("tools/schema.py").exists()
    definitions = import_module("tools.schema").build_schema()["$defs"] if has_schema else {}
    for name, parser in _walk("cilia", import_module("cilia.cli.commands.cli").build_parser()):
        yield from ((f"command {name}", each) for each in _words(parser))
        owner = f"json {name.removeprefix('cilia ')}"
        if schema := definitions.get(name.replace(" ", ".")):
            yield from describe_schema(Direction.OUTPUT, owner, "$", schema, definitions)
        elif not has_schema:
            for result in _UNDECLARED_RESULTS.get(name.removeprefix("cilia "), ()):
                yield from _undeclared_fields(owner, result)


def _walk(name: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    yield name, parser
    for action in parser._actions:
        if isinstance(action.choices, dict):
            first_names = {inner: word for word, inner in reversed(action.choices.items())}
            for inner, word in first_names.items():
                yield from _walk(f"{name} {word}", inner)


def _words(parser: argparse.ArgumentParser) -> Iterator[str]:
    positionals = sum(_MANY if each.nargs in ("*", "+") else 1 for each in parser._actions if not each.option_strings)
    yield from (f"<{number + 1}>" for number in range(positionals))
    yield from (f"--output={form}" for form in parser.get_default("forms") or ())
    for action in parser._actions:
        yield from (flag for flag in action.option_strings if flag not in ("-h", "--help"))
        for prefix in [f"{flag}=" for flag in action.option_strings if flag.startswith("--")] or [""]:
            yield from (f"{prefix}{choice}" for choice in action.choices or ())


def _undeclared_fields(owner: str, result: str) -> Facts:
    """Yield the fields of ``PATH MODULE:TYPE``, or of ``PATH NAME,NAME``. The path is optional."""
    path, _, content = result.rpartition(" ")
    if ":" in content:
        schema = _schema_of(inspect.type_info(resolve_name(f"cilia.{content}")))
        parent, _, last = f"${path}".rpartition(".")
        yield from describe_schema(Direction.OUTPUT, f"{owner} {parent}".rstrip(), last, schema, {})
    else:
        yield from ((f"{owner} ${path}", name) for name in content.split(","))


def _schema_of(kind: inspect.Type) -> Schema:
    match kind:
        case inspect.StructType():
            return {"type": "object", "properties": {field.name: _schema_of(field.type) for field in kind.fields}}
        case inspect.CollectionType():
            return {"type": "array", "items": _schema_of(kind.item_type)}
        case inspect.DictType():
            return {"type": "object", "additionalProperties": _schema_of(kind.value_type)}
        case inspect.UnionType():
            return {"anyOf": [_schema_of(each) for each in kind.types]}
        case inspect.EnumType():
            return {"enum": [each.value for each in kind.cls]}
    return {"type": _PLAIN_TYPES[type(kind)]} if type(kind) in _PLAIN_TYPES else {}
