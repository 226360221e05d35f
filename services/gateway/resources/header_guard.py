"""Keeps one value of a repeated header from choosing a route for all its values.

A rule compares the joined values. From Envoy 1.39, a route does so only with a runtime switch
(:mod:`services.gateway.resources.startup`), which Envoy may drop with no more than a log line. So a
route with header conditions checks them again with Envoy's generic matcher, which joins the values,
and otherwise responds with 400. Choosing another route would skip the filters of that route.
"""

from collections.abc import Iterable
from typing import Final

from cilia.contracts.gateway_routes import MatchType, NamedMatch
from cilia.envoy.xds.messages import Message, extension, typed
from services.gateway.resources.encoding import encode_json

_NAME: Final = "headers"
_INPUT: Final = "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput"
_REJECT: Final = extension(
    "filters.http.fault.v3.HTTPFault", abort={"http_status": 400, "percentage": {"numerator": 100}}
)
HEADER_GUARD: Final = extension("common.matching.v3.ExtensionWithMatcher", extension_config=_REJECT) | {
    "name": _NAME,
    "disabled": True,
}


def guard_headers(headers: Iterable[NamedMatch]) -> bytes:
    """Return bytes that, appended to a route, make it check its header conditions again."""
    checks = [_holds(each) for each in headers if each.name != "host"]
    if not checks:
        return b""
    skip = {
        "predicate": {"and_matcher": {"predicate": checks}} if checks[1:] else checks[0],
        "on_match": {"action": extension("filters.common.matcher.action.v3.SkipFilter")},
    }
    settings = typed(
        "common.matching.v3.ExtensionWithMatcherPerRoute", xds_matcher={"matcher_list": {"matchers": [skip]}}
    )
    return encode_json("envoy.config.route.v3.Route", {"typed_per_filter_config": {_NAME: settings}})


def _holds(header: NamedMatch) -> Message:
    """A value without a comma is a single one, which the route has compared already."""

    def test(**matcher: object) -> Message:
        source = {"name": header.name, "typed_config": {"@type": _INPUT, "header_name": header.name}}
        return {"single_predicate": {"input": source, "value_match": matcher}}

    if header.type is MatchType.REGEX:
        joined = test(safe_regex={"google_re2": {}, "regex": header.value or "^$"})
    else:
        joined = test(exact=header.value)
    return {"or_matcher": {"predicate": [{"not_matcher": test(contains=",")}, joined]}}
