"""Configures Envoy to compare the whole value of a header that a request repeats.

From Envoy 1.39, a route's header condition holds if any one of the values matches, so that an
allowed value would let the others pass. Routes therefore compare metadata instead. A script copies
the joined values there, and has Envoy choose the route again. If it fails, no such route matches.
"""

from typing import Final

from cilia.contracts.layer7 import HeaderMismatch, Layer7
from cilia.envoy.xds.messages import Message, extension, typed
from cilia.model.http.precedence import header_name, request_order
from services.proxy.resources.header_actions import lua_literal

_NAME: Final = "values"
_NAMESPACE: Final = "cilia.headers"
_COMPARED: Final = (HeaderMismatch.FAIL, HeaderMismatch.LOG)
_SCRIPT: Final = f"""
jit.off()
function envoy_on_request(stream)
  local headers, metadata = stream:headers(), stream:streamInfo():dynamicMetadata()
  for _, name in ipairs(NAMES) do
    local value = headers:get(name)
    if value then metadata:set("{_NAMESPACE}", name, value) end
  end
  stream:clearRouteCache()
end
"""
FILTER: Final = extension("filters.http.lua.v3.Lua", clear_route_cache=False) | {"name": _NAME, "disabled": True}


def filter_settings(policy: Layer7) -> Message:
    """Return the ``typed_per_filter_config`` that turns FILTER on; empty if no rule needs it."""
    headers = (each for _, http in request_order(policy) for each in http.headers if each.mismatch in _COMPARED)
    names = sorted({header_name(each) for each in headers if each.value or each.secret})
    script = f"local NAMES = {lua_literal(names)}\n{_SCRIPT}"
    return {_NAME: typed("filters.http.lua.v3.LuaPerRoute", source_code={"inline_string": script})} if names else {}


def equals(name: str, value: str) -> Message:
    """Return an entry for a route's ``dynamic_metadata``."""
    return {"filter": _NAMESPACE, "path": [{"key": name}], "value": {"string_match": {"exact": value}}}
