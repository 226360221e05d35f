"""Finds all declared calls and tables. The first use imports every module of the contracts."""

from functools import cache
from importlib import import_module
from typing import Any

from cilia import contracts
from cilia.contracts.calls import Call
from cilia.contracts.principals import ELECTED, Role
from cilia.contracts.tables import Table


@cache
def all_calls() -> tuple[Call[Any, Any], ...]:
    """Return all calls. A call of ``*`` appears for each role that has no call of that name."""
    declared, roles = _find(Call), (*ELECTED, Role.HUBBLE, Role.AGENT)
    calls = {(role, call.name): call.of(role) for call in declared if call.component == "*" for role in roles}
    calls |= {(call.component, call.name): call for call in declared if call.component != "*"}
    return tuple(calls[key] for key in sorted(calls))


@cache
def all_tables() -> tuple[Table[Any, Any], ...]:
    """Return all tables, sorted by name."""
    return tuple(sorted(_find(Table), key=lambda table: table.name))


def _find(kind: type) -> set[Any]:
    from pkgutil import iter_modules  # every command imports this module, and few need the catalog

    modules = (import_module(each.name) for each in iter_modules(contracts.__path__, "cilia.contracts."))
    return {value for module in modules for value in vars(module).values() if isinstance(value, kind)}
