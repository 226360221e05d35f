"""Builds Envoy's filter chains, which apply HTTP rules to a connection, forward it, or close it."""

from typing import Final

from cilia.contracts.layer7 import Layer7Rule, TlsContext, Unmatched
from cilia.envoy.access_log import FAILURE_HEADER, Action, http_log_fields, route_name, tls_log_fields
from cilia.envoy.xds.messages import FROM_SUPERVISOR, NO_TIMEOUT, Message, digest, extension
from cilia.envoy.xds.session import CLUSTER
from cilia.model.http.precedence import refuses_clear_text, untrusted_headers
from services.proxy.resources import clusters, header_actions, header_values, paths, protocols, tls
from services.proxy.resources.routes import SET_ENDS_HEADER
from services.proxy.resources.stream_reports import with_reports
from services.proxy.resources.translation import Translation

_MARK: Final = ":" + "^" * 24 + "%UNIQUE_ID%"
"""native/messages.c finds this text even in HPACK, where it is neither compressed nor indexed."""
_FAILED: Final = {"response_flag_filter": {"flags": ["UF", "UC"]}}  # the connection failed or ended
_IS_WITHHELD: Final = (
    "response.code_details.startsWith('upstream_reset_before_response_started')"
    " && !response.code_details.contains('TLS_error')"
    " && (response.code_details.contains('connection_failure') || response.code_details.contains('refused_stream')"
    " || request.protocol != 'HTTP/2' && response.code_details.contains('connection_termination'))"
)
"""An HTTP/2 client repeats a refused request, so the server must not have processed it."""

_CLIENT_NAME: Final = "%REQUESTED_SERVER_NAME%"
_SENT_NAME: Final = "envoy.network.upstream_server_name"
_VERIFIED_NAME: Final = "envoy.network.upstream_subject_alt_names"
_IGNORED_UPGRADES: Final = r"(?i)[^wst].*|w(.{0,7}|.{9,})|s(.{0,6}|.{8,})|t(.?|[^c].|.{3,})"
"""Offers other than ``websocket`` and protocols.OTHER_UPGRADES. RE2 has no negation."""


def failure_responses(*, is_tls: bool) -> list[Message]:
    """Return the mappers of the responses that Envoy makes up if it loses the server.

    A connection is tied to one backend. If that backend stops, the client must reconnect to get
    another, but Envoy alone would keep the connection and answer 503 for ever.

    The preloaded library replaces a marked response with what the client would see without Envoy: a
    closed connection, or a refused stream. It cannot do that inside TLS.
    """
    close = {"header": {"key": "connection", "value": "close"}}  # for FORWARD_CLOSE
    condition = extension("access_loggers.filters.cel.v3.ExpressionFilter", expression=_IS_WITHHELD)
    withheld = {
        "filter": {"extension_filter": condition},
        "headers_to_add": [close, {"header": {"key": FAILURE_HEADER, "value": _MARK}}],
    }
    return [*([] if is_tls else [withheld]), {"filter": _FAILED, "headers_to_add": [close]}]


# Without its compiler, LuaJIT needs no memory that is both writable and executable.
_SCRIPT: Final = """
jit.off()
function envoy_on_response(stream)
  stream:streamInfo():drainConnectionUponCompletion()
end
"""
_HEADER: Final = "type.googleapis.com/envoy.type.matcher.v3.HttpResponseHeaderMatchInput"
_HAS_CLOSE_HEADER: Final = {
    "input": {"name": "connection", "typed_config": {"@type": _HEADER, "header_name": "connection"}},
    "value_match": {"contains": "close", "ignore_case": True},
}
_SKIP_OTHERS: Final = {
    "predicate": {"not_matcher": {"single_predicate": _HAS_CLOSE_HEADER}},
    "on_match": {"action": extension("filters.common.matcher.action.v3.SkipFilter")},
}
FORWARD_CLOSE: Final = extension(
    "common.matching.v3.ExtensionWithMatcher",
    extension_config=extension("filters.http.lua.v3.Lua", default_source_code={"inline_string": _SCRIPT}),
    xds_matcher={"matcher_list": {"matchers": [_SKIP_OTHERS]}},
)
"""An HTTP filter. Running the script for every response would cost a tenth of Envoy's time."""


_CONNECTION_MANAGER: Final[Message] = {
    "http_filters": [
        paths.FILTER,
        header_values.FILTER,
        *header_actions.FILTERS,
        FORWARD_CLOSE,
        extension("filters.http.router.v3.Router", suppress_envoy_headers=True, dynamic_stats=False),
    ],
    "delayed_close_timeout": NO_TIMEOUT,  # it would cut off a slow reader; see native/linger.c
    "common_http_protocol_options": protocols.HTTP,
    "http_protocol_options": protocols.HTTP1
    | {
        "allow_custom_methods": True,
        "accept_http_10": True,
        "default_host_for_http_10": "localhost",
        # Another protocol could carry requests past the rules. Ignoring the offer is valid HTTP.
        "ignore_http_11_upgrade": [{"safe_regex": {"regex": _IGNORED_UPGRADES}}],
    },
    "http2_protocol_options": protocols.HTTP2,
    "upgrade_configs": [{"upgrade_type": "websocket"}, {"upgrade_type": "CONNECT"}],
    "max_request_headers_kb": protocols.MAX_HEADER_KIB,
    "request_headers_timeout": f"{protocols.HEADER_SECONDS}s",
    "stream_idle_timeout": NO_TIMEOUT,
    "server_header_transformation": "PASS_THROUGH",
    "generate_request_id": False,
    "proxy_100_continue": True,
    "path_with_escaped_slashes_action": "KEEP_UNCHANGED",
}


def rule_chain(translation: Translation, rule: Layer7Rule) -> Message:
    """Return the chain for the connections that match this rule first. Raises BadSecret."""
    if rule.http:
        return http_chain(translation, rule.terminating, checks_name=bool(rule.server_names))
    name = translation.name("tcp", rule.server_names, rule.terminating, rule.originating)
    upstream = tls.originate(translation, rule.originating) if rule.originating else None
    chain = _tcp_chain(translation, name, clusters.VERDICT_FORMAT)
    if rule.terminating:
        chain["transport_socket"] = tls.terminate(translation, rule.terminating, is_http=False)
    if upstream:  # Without a name from the client, the certificate must have the server's address.
        address = _state(_VERIFIED_NAME, "%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT%")
        chain["filters"].insert(0, _state_filter([address, *_forward_sni()]))
    translation.add(CLUSTER, clusters.tcp_cluster(name, route_name(Action.ALLOW, rule.cookie), upstream))
    return chain


def http_chain(translation: Translation, terminating: TlsContext | None, *, checks_name: bool) -> Message:
    """Return a chain that applies the listener's routes. Raises BadSecret.

    Args:
        checks_name: A rule allowed the client's server name. Originated TLS then uses that name,
            because the client could put any other into Host.
    """
    listener = translation.listener
    log = http_log_fields(listener, translation.log, translation.directory, is_tls=bool(terminating))
    removal = extension(
        "http.early_header_mutation.header_mutation.v3.HeaderMutation",
        mutations=[*({"remove": each} for each in untrusted_headers(listener.policy)), SET_ENDS_HEADER],
    )
    manager = extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        rds={"route_config_name": translation.name("routes"), "config_source": FROM_SUPERVISOR},
        stat_prefix=str(listener.id),
        early_header_mutation_extensions=[removal],
        local_reply_config={"mappers": failure_responses(is_tls=bool(terminating))},
        **_CONNECTION_MANAGER,
        **with_reports(log, translation.stream_pipe),
    )
    chain: Message = {"name": translation.name("http", terminating, checks_name), "filters": [manager]}
    # Also without TLS rules, because a connection can get the routes of another listener.
    scope = _state(tls.CONNECTION_STATE, f"{digest(terminating)}/{_CLIENT_NAME}") | {"factory_key": "envoy.string"}
    chain["filters"].insert(0, _state_filter([scope, *(_forward_sni() if checks_name else ())]))
    if terminating:
        chain["transport_socket"] = tls.terminate(translation, terminating, is_http=True)
    return chain


def unmatched_chain(translation: Translation) -> Message:
    """Return the chain for the connections that no rule applies to."""
    unmatched = translation.listener.policy.unmatched
    if unmatched == Unmatched.DENY or refuses_clear_text(translation.listener.policy):
        return closing_chain(translation)
    cluster = clusters.tcp_cluster(translation.name("unmatched"), route_name(Action(unmatched)))
    return _tcp_chain(translation, translation.add(CLUSTER, cluster), clusters.VERDICT_FORMAT)


def closing_chain(translation: Translation) -> Message:
    """Return a chain that logs a denial and closes the connection. The server sees nothing."""
    return _tcp_chain(translation, clusters.CLOSED, route_name(Action.DENY))


def _tcp_chain(translation: Translation, cluster: str, verdict: str) -> Message:
    log = tls_log_fields(translation.listener, translation.log, translation.directory, route=verdict)
    proxy = extension(
        "filters.network.tcp_proxy.v3.TcpProxy",
        stat_prefix="tcp",
        cluster=cluster,
        idle_timeout=NO_TIMEOUT,
        **with_reports(log, translation.stream_pipe),
    )
    return {"name": cluster, "filters": [proxy]}


def _forward_sni() -> list[Message]:
    return [_state(_SENT_NAME, _CLIENT_NAME), _state(_VERIFIED_NAME, _CLIENT_NAME)]


def _state(key: str, text: str) -> Message:
    value = {"text_format_source": {"inline_string": text}, "omit_empty_values": True}
    return {"object_key": key, "format_string": value, "skip_if_empty": True}


def _state_filter(values: list[Message]) -> Message:
    return extension("filters.network.set_filter_state.v3.Config", on_new_connection=values)
