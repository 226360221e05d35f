"""Configures Envoy to tell a client that its server's connection has closed or failed.

A connection is tied to one backend. If that backend stops, the client must reconnect to get
another, but Envoy alone would keep the connection and answer 503 for ever.
"""

from typing import Final

from cilia.envoy.access_log import FAILURE_HEADER
from cilia.envoy.xds.messages import Message, extension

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


def failure_responses(*, is_tls: bool) -> list[Message]:
    """Return the mappers of the responses that Envoy makes up if it loses the server.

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
