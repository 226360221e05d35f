"""Translates a policy's HTTP rules into Envoy routes. On an open connection, new routes apply from
the next request.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7Rule, TlsContext, Unmatched
from cilia.envoy.access_log import Action, route_name
from cilia.envoy.xds.messages import NO_TIMEOUT, Message, digest
from cilia.envoy.xds.session import CLUSTER
from cilia.model.http.credentials import BadSecret, header_value, originating_credentials, terminating_credentials
from cilia.model.http.limits import rule_problem
from cilia.model.http.precedence import (
    allows_other_protocols,
    allows_tunnel,
    header_name,
    normalises_paths,
    originations,
    request_order,
)
from services.proxy.resources import clusters, header_actions, header_values, paths, protocols, tls
from services.proxy.resources.stream_reports import route_metadata
from services.proxy.resources.translation import Translation

_LITERAL: Final = re.compile(r"[-/_0-9A-Za-z]+")
_ANY_PATH: Final[Message] = {"prefix": ""}
_TUNNEL: Final[Message] = {"connect_matcher": {}}
_DENIAL: Final[Message] = {
    "name": route_name(Action.DENY),
    "direct_response": {"status": 403, "body": {"inline_string": "Access denied\r\n"}},
}
_ENDS_HEADER: Final = "x-cilia-proxy-ends"
SET_ENDS_HEADER: Final = {
    "append": {
        "header": {"key": _ENDS_HEADER, "value": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%-%DOWNSTREAM_LOCAL_ADDRESS%"},
        "append_action": "OVERWRITE_IF_EXISTS_OR_ADD",
    }
}

_Header = tuple[HeaderMatch, str]
"""A header's rule and its value, which may come from a secret."""


def route_configuration(translation: Translation) -> Message:
    """Return a listener's routes, and add the clusters that they use."""
    policy = translation.listener.policy
    logged, allowed = [], []
    for rule, http in request_order(policy):
        for scope, action in _actions(translation, rule):
            found = [route | action for route in _rule_routes(translation, http, scope=scope, cookie=rule.cookie)]
            logged += found[:-1]
            allowed += _catch_all_routes(scope, found[0]) if http == HttpRule() else found[-1:]
    routes = [paths.ROUTE] if normalises_paths(policy) else []
    routes += [*_unusable_terminations(translation), *logged, *allowed]
    if policy.unmatched != Unmatched.DENY:
        for scope, action in _actions(translation, Layer7Rule()):
            routes += _catch_all_routes(scope, {"name": route_name(Action(policy.unmatched))} | action)
    routes += _catch_all_routes({}, _DENIAL)
    if allows_other_protocols(policy):
        upgrades = {"upgrade_configs": [{"upgrade_type": each} for each in protocols.OTHER_UPGRADES]}
        routes = [each | {"route": each["route"] | upgrades} if "route" in each else each for each in routes]
    filters = header_actions.filter_settings(translation) | header_values.filter_settings(policy)
    host = {"name": "all", "domains": ["*"], "routes": routes, "typed_per_filter_config": filters}
    return {
        "name": translation.name("routes"),
        "virtual_hosts": [host],
        "request_headers_to_remove": [_ENDS_HEADER],
    }


def with_moved(routes: Message, others: Iterable[tuple[Message, Iterable[tuple[str, str]]]]) -> Message:
    """Add other route configurations to ``routes``, each for some pairs of client and server.

    Each request has a temporary header with the two ends of its connection. Envoy looks that header
    up among the domains of the virtual hosts, which is one hash lookup however many connections
    moved.
    """
    hosts = [
        other["virtual_hosts"][0] | {"name": other["name"], "domains": sorted(map("-".join, connections))}
        for other, connections in others
    ]
    hosts.sort(key=lambda each: each["name"])
    return routes | {"vhost_header": _ENDS_HEADER, "virtual_hosts": [*routes["virtual_hosts"], *hosts]}


def _catch_all_routes(scope: Message, action: Message) -> list[Message]:
    return [action | {"match": kind | scope} for kind in (_ANY_PATH, _TUNNEL)]


def _connection_matcher(contexts: Sequence[TlsContext | None], server_names: Sequence[str]) -> Message:
    return {"key": tls.CONNECTION_STATE, **_regex_matcher(tls.connection_expression(contexts, server_names))}


def _unusable_terminations(translation: Translation) -> Iterator[Message]:
    """Yield routes that deny the open connections whose ``terminatingTLS`` has lost its secret."""
    for context in dict.fromkeys(rule.terminating for rule in translation.listener.policy.rules if rule.terminating):
        try:
            terminating_credentials(context, translation.secrets)
        except BadSecret as error:
            translation.report(error)
            yield from _catch_all_routes({"filter_state": [_connection_matcher([context], ())]}, _DENIAL)


def _actions(translation: Translation, rule: Layer7Rule) -> Iterator[tuple[Message, Message]]:
    """Yield the conditions on a rule's connections, each with the fields that forward requests."""
    own = _connection_matcher([rule.terminating] if rule.terminating or rule.http else [], rule.server_names)
    for names, originating in originations(translation.listener.policy, rule):
        scope = {"filter_state": [own, _connection_matcher([], names)] if names else [own]}
        yield scope if translation.has_tls else {}, _action(translation, originating)


def _action(translation: Translation, originating: TlsContext | None) -> Message:
    """Return the fields that forward a request, or that deny it if a TLS secret is unusable."""
    cluster = clusters.PLAIN_HTTP
    try:
        if originating:
            cluster = translation.name("https", originating)
            resource = clusters.http_cluster(cluster, tls.originate(translation, originating))
            # Other CAs must change the cluster, or pooled connections would outlast the trust.
            trusted = digest(originating_credentials(originating, translation.secrets).authorities)
            translation.add(CLUSTER, resource | {"metadata": {"filter_metadata": {"cilia": {"trusted": trusted}}}})
    except BadSecret as error:
        translation.report(error)
        return _DENIAL
    return {"route": {"cluster": cluster, "timeout": NO_TIMEOUT}}


def _rule_routes(translation: Translation, http: HttpRule, *, scope: Message, cookie: int) -> Iterator[Message]:
    """Yield a route for each header whose mismatch is logged, and last the rule's own route."""
    if problem := rule_problem(http):
        translation.report(problem)
        return
    try:
        headers = [(each, header_value(each, translation.secrets)) for each in http.headers]
    except BadSecret as error:
        translation.report(error)
        return
    fields = ((":method", http.method), (":path", http.path), (":authority", http.host))
    lines = [{"name": name, **_regex_matcher(expression)} for name, expression in fields if expression]
    checked = [each for each in headers if each[0].mismatch == HeaderMismatch.FAIL]
    match = (_TUNNEL if allows_tunnel(http) else _ANY_PATH) | scope | {"headers": lines}
    for each in checked:
        match = _with_header(match, each, is_equal=True)
    metadata = route_metadata((header_name(header), value) for header, value in checked)
    for each in headers:
        if each[0].mismatch == HeaderMismatch.LOG:
            differs = _with_header(match, each, is_equal=False)
            yield {"name": route_name(Action.AUDIT, cookie), "match": differs, **metadata}
    yield {"name": route_name(Action.ALLOW, cookie), "match": match, **metadata}


def _with_header(match: Message, header: _Header, *, is_equal: bool) -> Message:
    """Add the condition that a header has, or lacks, its value. An empty value stands for any."""
    name, value = header_name(header[0]), header[1]
    if value:
        field, condition = "dynamic_metadata", header_values.equals(name, value) | {"invert": not is_equal}
    else:
        field, condition = "headers", {"name": name, "present_match": True, "invert_match": not is_equal}
    return match | {field: [*match.get(field, ()), condition]}


def _regex_matcher(expression: str) -> Message:
    if _LITERAL.fullmatch(expression):  # a comparison is faster than RE2
        return {"string_match": {"exact": expression}}
    return {"string_match": {"safe_regex": {"regex": expression}}}
