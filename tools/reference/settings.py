"""Generates the settings reference from each program's ``Config`` class and its docstrings."""

import re
from collections.abc import Iterator
from importlib import import_module
from typing import Final

from msgspec import NODEFAULT

from cilia.runtime.configuration.config import Group, groups_of
from cilia.runtime.configuration.descriptions import describe_default, describe_value
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from tools.reference.markdown import links, table
from tools.tree import ROOT

_SHARED_GROUPS: Final = ("nats", "etcd", "log", "telemetry")
_INTRODUCTION: Final = """\
# Settings reference

The setting `nats.urls` is the flag `--nats-urls` and the variable `CILIA_NATS_URLS`.
[Settings](configuration.md) explains how to set, view and change values.

The column *value* gives the unit, or the choices in braces. `,...` marks a [list](configuration.md#lists-and-special-characters).
A number may have decimals only if its default has them. The defaults are those of the
programs; the [Helm chart](helm-values.md) overrides some."""


def find_components() -> dict[str, type]:
    """Return the settings class of each program, sorted by the program's name."""
    found = {}
    for path in (ROOT / "services").rglob("*.py"):
        if program := re.search(r'run_(?:blocking_)?service\(\s*"([\w-]+)"', path.read_text()):
            module = import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
            found[f"cilia-{program[1]}"] = module.Config
    return dict(sorted(found.items()))


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    components = find_components()
    yield _INTRODUCTION
    yield f"Programs: {links(components)}."
    shared: dict[str, Group] = {}
    first_program: dict[type, str] = {}
    for program, config in components.items():
        yield f"## {program}"
        if (first := first_program.setdefault(config, program)) != program:
            yield f"This program takes the settings of {links([first])}."
            continue
        top, *groups = groups_of(config)
        used = {each.name: each for each in groups if each.name in _SHARED_GROUPS and each.struct is not MetricsTls}
        shared |= used
        yield from _group(top)
        yield f"It also has these shared settings: {links(used)}."
        for group in groups:
            if group.name not in used:
                yield from (f"### {program}: {group.name}", *_group(group))
    yield "## Shared settings"
    for name in _SHARED_GROUPS:
        yield from (f"### {name}", *_group(shared[name]))


def _group(group: Group) -> tuple[str, str]:
    rows = []
    for each in group.settings:
        values = ", ".join(f"`{value}`" for value in describe_default(each.default).split(",") if value)
        default = "required" if each.default is NODEFAULT else values or "empty"
        rows.append((f"`{each.name}`", f"`{describe_value(each.path[-1], each.type)}`", default, group.describe(each)))
    return group.description, table(("setting", "value", "default", "description"), rows)
