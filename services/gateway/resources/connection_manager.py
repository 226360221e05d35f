"""Configures the HTTP processing of a listener for untrusted clients."""

from typing import Final

from cilia.contracts.gateways import GatewayOptions
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, extension
from cilia.model.gateway.matching.paths import HIDDEN_PARENT
from services.gateway.resources import limits
from services.gateway.resources.denials import DENIAL_FILTER
from services.gateway.resources.environment import Environment
from services.gateway.resources.filters import CORS_FILTER, GRPC_WEB_FILTER
from services.gateway.resources.retries import IDEMPOTENT_METHODS, NO_RETRY_RESET
from services.gateway.resources.startup import STAT_PREFIX

_ENVOY_HEADERS: Final = "x-envoy-.*"
_FORWARDED_HEADERS: Final = "x-forwarded-.*|x-real-ip|forwarded"
_HEADER_INPUT: Final = "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput"
_REJECT: Final = extension(
    "filters.http.fault.v3.HTTPFault", abort={"http_status": 400, "percentage": {"numerator": 100}}
)
_ROUTER: Final = extension("filters.http.router.v3.Router", suppress_envoy_headers=True, dynamic_stats=False)
_HTTP1: Final = {
    "accept_http_10": True,
    "default_host_for_http_10": "invalid",  # Health checks of load balancers often name no host.
    "allow_custom_methods": True,
    "ignore_http_11_upgrade": [{"prefix": "TLS/", "ignore_case": True}],  # Apache HttpClient offers this by default.
}


def connection_manager(
    table: str, options: GatewayOptions, environment: Environment, *, verifies_clients: bool
) -> Message:
    """Return the network filter that serves a route table."""
    return extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=STAT_PREFIX,
        rds={"route_config_name": table, "config_source": FROM_SUPERVISOR},
        http_filters=[_special_cases(), CORS_FILTER, GRPC_WEB_FILTER, DENIAL_FILTER, _ROUTER],
        upgrade_configs=[{"upgrade_type": each} for each in environment.upgrades],
        use_remote_address=True,
        xff_num_trusted_hops=options.trusted_hops,
        early_header_mutation_extensions=[_remove_untrusted_headers(options)],
        forward_client_cert_details="SANITIZE_SET" if verifies_clients else "SANITIZE",
        set_current_client_cert_details={"subject": True, "dns": True, "uri": True},
        server_header_transformation="PASS_THROUGH",
        normalize_path=True,
        merge_slashes=True,
        path_with_escaped_slashes_action="KEEP_UNCHANGED",
        strip_trailing_host_dot=True,
        max_request_headers_kb=limits.MAX_HEADER_KIB,
        request_headers_timeout=limits.HEADERS_TIMEOUT,
        stream_idle_timeout=limits.STREAM_IDLE_TIMEOUT,
        stream_flush_timeout=limits.CONNECTION_IDLE_TIMEOUT,
        common_http_protocol_options={
            "idle_timeout": limits.CONNECTION_IDLE_TIMEOUT,
            "max_headers_count": limits.MAX_HEADERS,
        },
        http_protocol_options=_HTTP1,
        http2_protocol_options=limits.HTTP2,
        **environment.log_fields,
    )


def _special_cases() -> Message:
    """Return a filter that rejects hidden parent segments, and marks requests as not idempotent.

    It creates a filter only for such a request, because each filter costs about 4% of Envoy's time.
    """

    def header(name: str, **matcher: object) -> Message:
        source = {"name": name, "typed_config": {"@type": _HEADER_INPUT, "header_name": name}}
        return {"single_predicate": {"input": source, "value_match": matcher}}

    def run(http_filter: Message, **predicate: Message) -> Message:
        action = extension("filters.http.composite.v3.ExecuteFilterAction", typed_config=http_filter)
        return {"predicate": predicate, "on_match": {"action": action}}

    expression = {"google_re2": {}, "regex": HIDDEN_PARENT + r"\C*"}  # \C also matches bytes that are not UTF-8.
    methods = [header(":method", exact=each) for each in IDEMPOTENT_METHODS]
    cases = [
        run(
            _REJECT, and_matcher={"predicate": [header(":path", contains=".."), header(":path", safe_regex=expression)]}
        ),
        run(NO_RETRY_RESET, not_matcher={"or_matcher": {"predicate": methods}}),
    ]
    return extension(
        "common.matching.v3.ExtensionWithMatcher",
        extension_config=extension("filters.http.composite.v3.Composite"),
        xds_matcher={"matcher_list": {"matchers": cases}},
    )


def _remove_untrusted_headers(options: GatewayOptions) -> Message:
    names = _ENVOY_HEADERS if options.trusted_hops else f"{_ENVOY_HEADERS}|{_FORWARDED_HEADERS}"
    matcher = {"safe_regex": {"regex": names.replace("-", "[-_]")}}  # CGI and WSGI do not tell the two apart.
    kind = "http.early_header_mutation.header_mutation.v3.HeaderMutation"
    return extension(kind, mutations=[{"remove_on_match": {"key_matcher": matcher}}])
