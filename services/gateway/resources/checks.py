"""Disarms the rules that Envoy would reject, because it rejects a route table as a whole.

The resolver refuses the same input. But it may be of another release, and a gap in its checks must
not let one tenant freeze the routes of all others.
"""

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Filters, GatewayRoute, Match, MatchType, RouteRule
from cilia.model.http.limits import compile_expression
from services.gateway.resources.filters import REDIRECT_CODES, combine

_NAME: Final = re.compile(r"[-\w!#$%&'*+.^`|~]{1,1024}", re.ASCII)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_MAX_VALUE_BYTES: Final = 16_384


def check_route(route: GatewayRoute) -> tuple[GatewayRoute, str]:
    """Return the route as it can be served, and its first problem, if any.

    A match that cannot be evaluated is left out. A rule with another problem responds with 500.
    """
    rules, first = [], ""
    for rule in route.rules:
        by_match = {match: next(_match_problems(match), "") for match in rule.matches}
        problem = "" if rule.problem else next(_rule_problems(rule), "")
        if found := problem or next(filter(None, by_match.values()), ""):
            first = first or f"rules[{rule.index}]: {found}"
        matches = tuple(match for match in rule.matches if not by_match[match])
        rules.append(replace(rule, matches=matches, problem=rule.problem or problem))
    return replace(route, rules=tuple(rules)) if first else route, first


def _match_problems(match: Match) -> Iterator[str]:
    named = match.headers + match.query
    for kind, value in ((match.path_type, match.path), *((each.type, each.value) for each in named)):
        if kind is MatchType.REGEX and compile_expression(value) is None:
            yield f"{value!r} is not a valid regular expression in RE2's syntax"
    for each in named:
        if not _NAME.fullmatch(each.name):
            yield f"{each.name!r} is not a valid name of a header or a query parameter"


def _rule_problems(rule: RouteRule) -> Iterator[str]:
    for own in (rule.filters, *(each.filters for each in rule.backends if each.filters)):
        filters = combine(own, None)
        for changes in filter(None, (filters.request_headers, filters.response_headers)):
            for name in (*changes.remove, *dict(changes.set + changes.add)):
                if name.lower() == "host" or not _NAME.fullmatch(name):
                    yield f"the header {name!r} cannot be changed"
        if filters.redirect and filters.redirect.status not in REDIRECT_CODES:
            yield f"{filters.redirect.status} is not the status of a redirect"
        for field, text in _texts(filters):
            if _CONTROL.search(text) or len(text.encode()) + text.count("%") > _MAX_VALUE_BYTES:
                yield f"{field} has a control character, or more than {_MAX_VALUE_BYTES:,} bytes"


def _texts(filters: Filters) -> Iterator[tuple[str, str]]:
    for changes in filter(None, (filters.request_headers, filters.response_headers)):
        yield from ((f"the value of the header {name!r}", value) for name, value in changes.set + changes.add)
    for target in (filters, filters.redirect):
        if target:
            yield "the new host name", target.hostname
            yield "the new path", target.path.value if target.path else ""
    if cors := filters.cors:
        yield from (("the CORS filter", each) for each in cors.origins + cors.methods + cors.headers + cors.exposed)
