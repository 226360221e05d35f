"""Splits HTTP and TLS rules into *clauses*, each of which allows some requests by itself.

A clause is one element of ``rules.http``, or one server name of a rule without such elements.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from cilia.contracts.explanations import RuleClause, RulePath
from cilia.contracts.layer7 import HeaderMatch, HttpRule, Layer7Rule


class Clause(NamedTuple):
    """HTTP and TLS rules with their location."""

    path: RulePath
    rule: Layer7Rule

    @property
    def http(self) -> HttpRule:
        """The clause's conditions on an HTTP request."""
        return self.rule.http[0] if self.rule.http else HttpRule()

    def describe(self) -> RuleClause:
        """Return the clause in its wire format."""
        return RuleClause(self.path.policy, self.path.rule, describe_clause(self.rule))


ProxyRules = tuple[tuple[RulePath, Layer7Rule], ...]
"""The rules under which a connection is proxied."""


def split_rule(rule: Layer7Rule) -> list[Layer7Rule]:
    """Return a rule for each clause."""
    if rule.http:
        return [replace(rule, http=(each,)) for each in rule.http]
    return [replace(rule, server_names=(each,)) for each in rule.server_names] or [rule]


def clauses_of(rules: Iterable[tuple[RulePath, Layer7Rule]]) -> tuple[Clause, ...]:
    """Return the distinct clauses of some rules."""
    return tuple(dict.fromkeys(Clause(path, each) for path, rule in rules for each in split_rule(rule)))


def describe_clause(rule: Layer7Rule) -> str:
    """Return in words what a result of :func:`split_rule` allows."""
    return ", ".join(_describe_conditions(rule))


def _describe_conditions(rule: Layer7Rule) -> Iterator[str]:
    for http in rule.http:
        if http == HttpRule():
            yield "any request"
        fields = (("method", http.method), ("path", http.path), ("host", http.host))
        yield from (f"{name} {value}" for name, value in fields if value)
        for header in http.headers:
            yield f"header {describe_header(header)}" + (f" (or else {header.mismatch})" if header.mismatch else "")
    if rule.server_names:
        yield f"server name {' or '.join(rule.server_names)}"
    if rule.terminating:
        yield f"TLS terminated with {rule.terminating.secret}"
    if rule.originating:
        yield f"TLS originated with {rule.originating.secret}"


def describe_value(header: HeaderMatch) -> str:
    """Return a header's value, or a placeholder that names its secret."""
    return f"<secret {header.secret}>" if header.secret else header.value


def describe_header(header: HeaderMatch) -> str:
    """Return a header's name, and its value if the rule has one."""
    return ": ".join(filter(None, (header.name, describe_value(header))))
