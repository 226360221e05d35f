"""Configures Envoy to close a client's connection when the server's connection closes or fails.

A connection is tied to one backend. If that backend stops, the client must reconnect to get
another, but Envoy alone would keep the connection and answer 503 for ever.
"""

from typing import Final

from services.proxy.resources.messages import extension

CLOSE_ON_FAILURE: Final = {
    "filter": {"response_flag_filter": {"flags": ["UF", "UC"]}},  # the connection failed or ended
    "headers_to_add": [{"header": {"key": "connection", "value": "close"}}],
}
"""Marks Envoy's own error responses for FORWARD_CLOSE."""

# Without its compiler, LuaJIT needs no memory that is both writable and executable.
_SCRIPT: Final = """
jit.off()
function envoy_on_response(stream)
  stream:streamInfo():drainConnectionUponCompletion()
end
"""
_HEADER: Final = "type.googleapis.com/envoy.type.matcher.v3.HttpResponseHeaderMatchInput"
_SAYS_CLOSE: Final = {
    "input": {"name": "connection", "typed_config": {"@type": _HEADER, "header_name": "connection"}},
    "value_match": {"contains": "close", "ignore_case": True},
}
_SKIP_OTHERS: Final = {
    "predicate": {"not_matcher": {"single_predicate": _SAYS_CLOSE}},
    "on_match": {"action": extension("filters.common.matcher.action.v3.SkipFilter")},
}
FORWARD_CLOSE: Final = extension(
    "common.matching.v3.ExtensionWithMatcher",
    extension_config=extension("filters.http.lua.v3.Lua", default_source_code={"inline_string": _SCRIPT}),
    xds_matcher={"matcher_list": {"matchers": [_SKIP_OTHERS]}},
)
"""An HTTP filter. Running the script for every response would cost a tenth of Envoy's time."""
