"""Configures Envoy to normalise paths, with the steps of :mod:`cilia.model.http.paths`.

Envoy's own normalisation belongs to a filter chain, so turning it on would drain the chain, and
would not affect its open connections. This script belongs to a route, which only unusual paths
take. It then has Envoy choose the route again. If the script fails, the response is status 400.
"""

from typing import Final

from cilia.envoy.xds.messages import Message, extension, typed

_NAME: Final = "paths"
_UNCHANGED: Final = r"-\w~!$&'()*+,:;=@\[\]"
_USUAL_PATH: Final = rf"(?:/[{_UNCHANGED}][{_UNCHANGED}.]*)*/?(?:\?.*)?"
_SCRIPT: Final = r"""
jit.off()
local function escape(character) return string.format("%%%02X", character:byte()) end

local function decode(digits)
  return string.char(tonumber(digits, 16)):match("[%w._~-]")
end

local function canonical_escapes(path)
  local escaped = path:gsub("()%%", function(at)  -- decoding must not produce another escape
    local rest = path:sub(at + 1, at + 6)
    if not rest:find("^%x%x") and rest:gsub("%%(%x%x)", decode):find("^%x%x") then return "%25" end
  end)
  return (escaped:gsub("[^%w._~!$%%&'()*+,/:;=@%[%]-]", escape):gsub("%%(%x%x)", decode))
end

local function resolve_segments(path)
  local kept, named, last = {}, {}, nil
  for segment in path:gmatch("/([^/]*)") do
    if segment == ".." then table.remove(kept) elseif segment ~= "." then table.insert(kept, segment) end
    last = segment
  end
  if last == "." or last == ".." then table.insert(kept, "") end
  for _, segment in ipairs(kept) do
    if segment ~= "" then table.insert(named, segment) end
  end
  return "/" .. table.concat(named, "/") .. (#kept > 1 and kept[#kept] == "" and "/" or "")
end

function envoy_on_request(stream)
  local sent, query = stream:headers():get(":path"):match("^([^?]*)(.*)$")
  if sent:find("%00", 1, true) then return end
  local unescaped = sent:gsub("%%2[fF]", "/"):gsub("%%5[cC]", "/")
  local path = resolve_segments(canonical_escapes(unescaped:gsub("(/%.%.?);[^/]*", "%1"):gsub("\\", "/")))
  if unescaped ~= sent then
    stream:respond({[":status"] = "307", location = path .. query}, "")
  elseif not path:find("/..;", 1, true) then
    stream:headers():replace(":path", path .. query)
    stream:streamInfo():dynamicMetadata():set("cilia", "is_normalised", true)
    stream:clearRouteCache()
  end
end
"""

FILTER: Final = extension("filters.http.lua.v3.Lua", clear_route_cache=False) | {"name": _NAME, "disabled": True}
ROUTE: Final[Message] = {
    "match": {
        "prefix": "",
        "headers": [{"name": ":path", "string_match": {"safe_regex": {"regex": _USUAL_PATH}}, "invert_match": True}],
        "dynamic_metadata": [
            {"filter": "cilia", "path": [{"key": "is_normalised"}], "value": {"bool_match": True}, "invert": True}
        ],
    },
    "direct_response": {"status": 400},
    "typed_per_filter_config": {
        _NAME: typed("filters.http.lua.v3.LuaPerRoute", source_code={"inline_string": _SCRIPT})
    },
}
