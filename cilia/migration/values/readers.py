"""Parses and validates individual Helm values.

Numbers and booleans may also be strings, as they are in ConfigMaps. Each reader raises ValueError
with the reason if a value is invalid.
"""

import re
from collections.abc import Callable
from ipaddress import ip_network

from cilia.manifests.documents import Value
from cilia.model.label_filter import read_label_filter
from cilia.runtime.errors import BadConfig


def is_unset(value: Value) -> bool:
    """Return True for a value that selects the chart's default."""
    return value in (None, "", [], {})


def one_of(*choices: str) -> Callable[[Value], str]:
    """Return a reader of one of some lower-case words."""

    def read(value: Value) -> str:
        if str(value).lower() not in choices:
            raise ValueError(f"must be one of {', '.join(choices)}")
        return str(value).lower()

    return read


def boolean(value: Value) -> bool:
    """Read true or false."""
    return one_of("true", "false")(value) == "true"


def matching(pattern: str, wanted: str) -> Callable[[Value], str]:
    """Return a reader of a string that matches a pattern."""

    def read(value: Value) -> str:
        if not re.fullmatch(pattern, str(value), re.ASCII):
            raise ValueError(f"must be {wanted}")
        return str(value)

    return read


def object_name(value: Value) -> str:
    """Read the name of a Secret or a ConfigMap."""
    return matching(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?", "the name of an object")(value)


def number(low: int, high: int, *, or_zero: bool = False) -> Callable[[Value], int]:
    """Return a reader of a whole number in a range."""

    def read(value: Value) -> int:
        found = int(matching(r"\d{1,10}", "a whole number")(value))
        if not low <= found <= high and (found or not or_zero):
            raise ValueError(f"must be {low} to {high}")
        return found

    return read


def read_list(value: Value, separators: str = r"[\s,{}]+") -> list[str]:
    """Read a list, or a string with spaces or commas, as in ``--set 'devices={eth0,eth1}'``."""
    parts = value if isinstance(value, list) else re.split(separators, value) if isinstance(value, str) else [value]
    if not all(isinstance(each, str) for each in parts):
        raise ValueError("must be a list of strings")
    return [str(each) for each in parts if each]


def label_rules(value: Value) -> list[str]:
    """Read the rules of a label filter. Only spaces separate them, because they are expressions."""
    rules = [rule for each in read_list(value, r"\s+") for rule in each.split()]
    try:
        read_label_filter(rules)
    except BadConfig as error:
        raise ValueError(f"the rule {error.value!r}: {error.reason}") from error
    return rules


def networks(version: int) -> Callable[[Value], list[str]]:
    """Return a reader of the networks of one address family."""

    def read(value: Value) -> list[str]:
        found = [ip_network(each, strict=False) for each in read_list(value)]
        if any(each.version != version for each in found):
            raise ValueError(f"must be IPv{version} networks")
        return [*map(str, found)]

    return read


def any_networks(value: Value) -> list[str]:
    """Read networks of both address families."""
    return [str(ip_network(each, strict=False)) for each in read_list(value)]
