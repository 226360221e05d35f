"""Translates a policy's HTTP rules into Envoy routes. On an open connection, new routes apply from
the next request.
"""

import re
from collections.abc import Iterator
from itertools import product
from typing import Final

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7Rule, Unmatched
from cilia.proxy.access_log import Action, route_name
from cilia.proxy.credentials import BadSecret, header_value, originating_credentials, terminating_credentials
from cilia.proxy.limits import rule_problem
from cilia.proxy.paths import HIDDEN_PARENT
from cilia.proxy.precedence import allows_tunnel, expects_tls, header_name, is_conditional, request_order
from services.proxy.resources import clusters, tls
from services.proxy.resources.messages import CLUSTER, NEVER, Message, digest
from services.proxy.resources.translation import Translation

CONNECTION_STATE: Final = "cilia.connection"
"""Filter state on listeners with TLS rules: ``<digest of terminatingTLS>/<server name>``."""
_LITERAL: Final = re.compile(r"[-/_0-9A-Za-z]+")
_ANY_PATH: Final[Message] = {"prefix": ""}
_TUNNEL: Final[Message] = {"connect_matcher": {}}
_DENIAL: Final[Message] = {
    "name": route_name(Action.DENY),
    "direct_response": {"status": 403, "body": {"inline_string": "Access denied\r\n"}},
}

_Header = tuple[HeaderMatch, str]
"""A header's rule and its value, which may come from a secret."""


def route_configuration(translation: Translation) -> Message:
    """Return a listener's routes, and add the clusters that they use."""
    policy = translation.listener.policy
    has_tls = any(map(expects_tls, policy.rules))
    routes = [_hidden_parent_route()]
    unmatched: dict[object, list[Message]] = {}
    for rule, http in request_order(policy):
        scope = _scope(rule) if has_tls else {}
        action = _action(translation, rule)
        routes += (route | action for route in _rule_routes(translation, http, scope=scope, cookie=rule.cookie))
        if policy.unmatched != Unmatched.DENY:  # such requests also need the rule's originatingTLS
            forward = {"name": route_name(Action(policy.unmatched))} | action
            unmatched.setdefault((rule.terminating, rule.server_names), _every_request(scope, forward))
    routes += (route for each in unmatched.values() for route in each)
    routes += _every_request({}, _DENIAL)
    return {"name": translation.name("routes"), "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]}


def _hidden_parent_route() -> Message:
    # The cheap condition comes first, so that other requests do not run the expression.
    conditions = ({"string_match": {"contains": HIDDEN_PARENT}}, _regex(f"[^?]*{re.escape(HIDDEN_PARENT)}.*"))
    headers = [{"name": ":path", **each} for each in conditions]
    return {"match": _ANY_PATH | {"headers": headers}, "direct_response": {"status": 400}}


def _every_request(scope: Message, action: Message) -> list[Message]:
    return [{"match": kind | scope} | action for kind in (_ANY_PATH, _TUNNEL)]


def _scope(rule: Layer7Rule) -> Message:
    """Return the condition that selects the connections to which a rule applies."""
    names = tls.name_expression(rule.server_names) if rule.server_names else ".*"
    return {"filter_state": [{"key": CONNECTION_STATE, **_regex(f"{digest(rule.terminating)}/{names}")}]}


def _action(translation: Translation, rule: Layer7Rule) -> Message:
    """Return the fields that forward a request, or that deny it if a TLS secret is unusable."""
    cluster = clusters.PLAIN
    try:
        if rule.terminating:
            terminating_credentials(rule.terminating, translation.secrets)
        if rule.originating:
            cluster = translation.name("https", rule.originating)
            resource = clusters.http_cluster(cluster, tls.originate(translation, rule.originating))
            # Other CAs must change the cluster, or pooled connections would outlast the trust.
            trusted = digest(originating_credentials(rule.originating, translation.secrets).authorities)
            translation.add(CLUSTER, resource | {"metadata": {"filter_metadata": {"cilia": {"trusted": trusted}}}})
    except BadSecret as error:
        translation.report(error)
        return _DENIAL
    return {"route": {"cluster": cluster, "timeout": NEVER}}


def _rule_routes(translation: Translation, http: HttpRule, *, scope: Message, cookie: int) -> Iterator[Message]:
    """Yield a route for each combination of mismatches that needs other changes of headers."""
    if problem := rule_problem(http):
        translation.report(problem)
        return
    try:
        headers = [(each, header_value(each, translation.secrets)) for each in http.headers]
    except BadSecret as error:
        translation.report(error)
        return
    fields = ((":method", http.method), (":path", http.path), (":authority", http.host))
    required = [{"name": name, **_regex(expression)} for name, expression in fields if expression]
    required += (_equals(each) for each in headers if each[0].mismatch == HeaderMismatch.FAIL)
    replaced = [each for each in headers if each[0].mismatch == HeaderMismatch.REPLACE]
    groups = [[each] for each in headers if is_conditional(each[0])]
    if logged := [each for each in headers if each[0].mismatch == HeaderMismatch.LOG]:
        groups.append(logged)
    kind = _TUNNEL if allows_tunnel(http) else _ANY_PATH
    # In this order, the first route that matches has exactly the groups that are equal.
    for outcomes in product((True, False), repeat=len(groups)):
        equal = [each for group, is_equal in zip(groups, outcomes, strict=True) if is_equal for each in group]
        differing = [each for group in groups for each in group if each not in equal]
        yield {
            "name": route_name(Action.AUDIT if logged and not outcomes[-1] else Action.ALLOW, cookie),
            "match": kind | scope | {"headers": [*required, *map(_equals, equal)]},
            **_changes(replaced + differing),
        }


def _changes(headers: list[_Header]) -> Message:
    changes: Message = {}
    for header, value in headers:
        if header.mismatch == HeaderMismatch.DELETE:
            changes.setdefault("request_headers_to_remove", []).append(header_name(header))
        elif header.mismatch != HeaderMismatch.LOG:
            action = (
                "APPEND_IF_EXISTS_OR_ADD" if header.mismatch == HeaderMismatch.ADD else "OVERWRITE_IF_EXISTS_OR_ADD"
            )
            option = {
                "header": {"key": header_name(header), "value": value.replace("%", "%%")},  # Envoy expands %NAME%
                "append_action": action if value else "ADD_IF_ABSENT",
                "keep_empty_value": True,
            }
            changes.setdefault("request_headers_to_add", []).append(option)
    return changes


def _equals(header: _Header) -> Message:
    name, value = header_name(header[0]), header[1]
    return {"name": name, "string_match": {"exact": value}} if value else {"name": name, "present_match": True}


def _regex(expression: str) -> Message:
    if _LITERAL.fullmatch(expression):  # a comparison is faster than RE2
        return {"string_match": {"exact": expression}}
    return {"string_match": {"safe_regex": {"regex": expression}}}
