"""Builds an Envoy listener: its sockets, and the choice of a filter chain for each connection."""

from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from typing import Final

from cilia.contracts.layer7 import Layer7Rule
from cilia.envoy.xds.messages import NO_TIMEOUT, Message, Resources, extension
from cilia.envoy.xds.session import LISTENER, ROUTES
from cilia.model.http.credentials import BadSecret
from cilia.model.http.files import TO_POD_MARK, Listener, ProxySettings, Secrets
from cilia.model.http.precedence import connection_order, protected_forms
from services.proxy.resources import chains, protocols, tls
from services.proxy.resources.routes import route_configuration
from services.proxy.resources.stream_reports import pipe_name
from services.proxy.resources.translation import Translation

_ANY_ADDRESS: Final = {4: "0.0.0.0", 6: "::"}
_NAMES_PER_EXPRESSION: Final = 100


def resources_for(
    listener: Listener, *, port: int, settings: ProxySettings, secrets: Secrets, directory: Path, slot: int = 0
) -> tuple[Resources, tuple[str, ...]]:
    """Return a listener's resources, and its problems as sentences for ``cilia status``.

    The listener has one socket for each IP version, at the wildcard address and ``port``.
    """
    translation = Translation(listener, secrets, settings.log, directory, directory / pipe_name(slot))
    first, *others = (
        {"address": {"socket_address": {"address": _ANY_ADDRESS[version], "port_value": port}}}
        for version in sorted(settings.versions)
    )
    filters = [
        extension("filters.listener.original_dst.v3.OriginalDst"),
        extension("filters.listener.original_src.v3.OriginalSrc", mark=0 if listener.egress else TO_POD_MARK),
    ]
    if translation.has_tls:
        filters.append(extension("filters.listener.tls_inspector.v3.TlsInspector"))
    resource = {
        "name": str(listener.id),
        **first,
        "additional_addresses": others,
        "transparent": True,
        "enable_reuse_port": False,
        "per_connection_buffer_limit_bytes": protocols.BUFFER_BYTES,
        "socket_options": protocols.KEEPALIVE,
        "listener_filters": filters,
        "listener_filters_timeout": NO_TIMEOUT,
        **_filter_chains(translation),
    }
    if settings.workers > 1:  # With one socket, the first worker to wake would accept a whole burst.
        resource["connection_balance_config"] = {"exact_balance": {}}
    translation.add(LISTENER, resource)
    translation.add(ROUTES, route_configuration(translation))
    return translation.resources, tuple(sorted(translation.problems))


def _filter_chains(translation: Translation) -> Message:
    # The HTTP chain exists even if no rule selects it, so Envoy always subscribes to the routes.
    plain = chains.http_chain(translation, None, checks_name=False)
    by_name = {plain["name"]: plain}

    def select(chain: Message) -> Message:
        by_name[chain["name"]] = chain
        name = {"@type": "type.googleapis.com/google.protobuf.StringValue", "value": chain["name"]}
        return {"action": {"name": "chain", "typed_config": name}}

    def select_for(rule: Layer7Rule) -> Message:
        try:
            return select(chains.rule_chain(translation, rule))
        except BadSecret as error:
            translation.report(error)
            return select(chains.closing_chain(translation))

    policy, has_tls = translation.listener.policy, translation.has_tls
    matchers = []
    for rule, candidates in groupby(connection_order(policy), key=lambda each: each[0]):
        choice = select_for(rule)
        if forms := [
            {"predicate": each, "on_match": select_for(form)}
            for names, form in protected_forms(policy, rule)
            for each in _conditions(form, names)
        ]:
            choice = {"matcher": {"matcher_list": {"matchers": forms}, "on_no_match": choice}}
        names = [name for _, name in candidates if name]
        matchers += [{"predicate": each, "on_match": choice} for each in _conditions(rule, names)]
        if not has_tls:  # The first rule takes every connection.
            break
    matcher: Message = {"matcher_list": {"matchers": matchers}} if matchers else {}
    if has_tls or not matchers:
        matcher["on_no_match"] = select(chains.unmatched_chain(translation))
    return {"filter_chains": [by_name[name] for name in sorted(by_name)], "filter_chain_matcher": matcher}


def _conditions(rule: Layer7Rule, names: Sequence[str]) -> list[Message]:
    if names:
        parts = (names[start : start + _NAMES_PER_EXPRESSION] for start in range(0, len(names), _NAMES_PER_EXPRESSION))
        return [_condition("ServerNameInput", tls.name_expression(part)) for part in parts]
    return [_condition("TransportProtocolInput", "tls" if rule.terminating else "raw_buffer" if rule.http else ".*")]


def _condition(source: str, expression: str) -> Message:
    return {
        "single_predicate": {
            "input": extension(f"matching.common_inputs.network.v3.{source}"),
            "value_match": {"safe_regex": {"google_re2": {}, "regex": expression}},
        }
    }
