"""Configures Envoy to apply the header actions of all HTTP rules that match a request.

A request takes only one route, and a route for each combination of rules would grow exponentially.
A Lua script therefore changes the headers. Lua lacks RE2, so an earlier filter evaluates the rules'
expressions. The filters are configured with the routes, and are off where no rule changes headers.
"""

from typing import Final

from cilia.contracts.layer7 import HeaderMismatch, HttpRule, Layer7Rule
from cilia.envoy.xds.messages import Message, extension, typed
from cilia.model.http.credentials import BadSecret, header_value
from cilia.model.http.limits import compile_expression, rule_problem
from cilia.model.http.precedence import HEADER_ACTIONS, action_key, allows_tunnel, header_name, inspects, request_order
from services.proxy.resources import tls
from services.proxy.resources.translation import Translation

_EXPRESSIONS: Final = "filters.http.header_to_metadata.v3.Config"
_CONNECTION: Final = "x-cilia-proxy-connection"
"""A temporary copy of :data:`tls.CONNECTION_STATE`, because expressions apply only to headers."""
_MATCHED: Final = " "
"""Replaces a value that matches its expression. No method, path or host is a single space."""
_COPY_STATE: Final = {
    "header": {"key": _CONNECTION, "value": f"%FILTER_STATE({tls.CONNECTION_STATE}:PLAIN)%"},
    "append_action": "OVERWRITE_IF_EXISTS_OR_ADD",
}
_FILTERS: Final = {
    "connection": extension("filters.http.header_mutation.v3.HeaderMutation"),
    "expressions": extension(_EXPRESSIONS),
    "actions": extension("filters.http.lua.v3.Lua", clear_route_cache=False),
}
FILTERS: Final = [each | {"name": name, "disabled": True} for name, each in _FILTERS.items()]

_SCRIPT: Final = """
jit.off()
local function equals(headers, header)
  local value = headers:get(header.name)
  return value ~= nil and (header.value == "" or header.value == value)
end

local function matches(rule, headers, results)
  for _, key in ipairs(rule.expressions) do
    if results[key] ~= MATCHED then return false end
  end
  for _, header in ipairs(rule.required) do
    if not equals(headers, header) then return false end
  end
  return rule.is_tunnel == (headers:get(":method") == "CONNECT")
end

function envoy_on_request(stream)
  local headers, results = stream:headers(), stream:streamInfo():dynamicMetadata():get("cilia") or {}
  local actions, done = {}, {}
  headers:remove(CONNECTION)
  for _, rule in ipairs(RULES) do
    if matches(rule, headers, results) then
      for _, action in ipairs(rule.actions) do table.insert(actions, action) end
    end
  end
  for _, kind in ipairs(KINDS) do
    for _, action in ipairs(actions) do
      if action.kind == kind and not done[action.key] then
        done[action.key] = true
        if not equals(headers, action) then
          if kind ~= "ADD" then headers:remove(action.name) end
          if kind ~= "DELETE" then headers:add(action.name, action.value) end
        end
      end
    end
  end
end
"""

_Expressions = dict[tuple[str, str], str]
"""(header, RE2 expression) -> the key of its result."""


def filter_settings(translation: Translation) -> Message:
    """Return the ``typed_per_filter_config`` that turns FILTERS on; empty without actions."""
    expressions: _Expressions = {}
    rules = []
    for rule, http in request_order(translation.listener.policy):
        if (actions := _actions(translation, http)) and not rule_problem(http):
            try:
                rules.append(_conditions(translation, rule, http, expressions) | {"actions": actions})
            except BadSecret:
                continue  # the rule matches no request, and its routes report why
    if not rules:
        return {}
    constants = {"RULES": rules, "KINDS": list(HEADER_ACTIONS), "MATCHED": _MATCHED, "CONNECTION": _CONNECTION}
    script = "".join(f"local {name} = {lua_literal(value)}\n" for name, value in constants.items()) + _SCRIPT
    settings = {"actions": typed("filters.http.lua.v3.LuaPerRoute", source_code={"inline_string": script})}
    if expressions:
        tests = [_regex_test(header, expression, key) for (header, expression), key in expressions.items()]
        settings["expressions"] = typed(_EXPRESSIONS, request_rules=tests)
    if translation.has_tls:
        mutations = {"request_mutations": [{"append": _COPY_STATE}]}
        settings["connection"] = typed("filters.http.header_mutation.v3.HeaderMutationPerRoute", mutations=mutations)
    return settings


def _actions(translation: Translation, http: HttpRule) -> list[Message]:
    actions = []
    for header in (each for each in http.headers if each.mismatch in HEADER_ACTIONS):
        kind, name = header.mismatch, header_name(header)
        try:
            value = header_value(header, translation.secrets)
        except BadSecret:
            if kind is HeaderMismatch.ADD:
                continue
            # Another rule may allow the request. No header has this value, so it is always removed.
            kind, value = HeaderMismatch.DELETE, "\n"
        actions.append({"kind": kind, "name": name, "value": value, "key": action_key(kind, name, value)})
    return actions


def _conditions(translation: Translation, rule: Layer7Rule, http: HttpRule, expressions: _Expressions) -> Message:
    fields = [(":method", http.method), (":path", http.path), (":authority", http.host)]
    if translation.has_tls:
        contexts = {each.terminating for each in translation.listener.policy.rules if inspects(rule, each.terminating)}
        fields.append((_CONNECTION, tls.connection_expression(contexts, rule.server_names)))
    required = (each for each in http.headers if each.mismatch is HeaderMismatch.FAIL)
    return {
        "required": [
            {"name": header_name(each), "value": header_value(each, translation.secrets)} for each in required
        ],
        "expressions": [expressions.setdefault(each, str(len(expressions))) for each in fields if each[1]],
        "is_tunnel": allows_tunnel(http),
    }


def _regex_test(header: str, expression: str, key: str) -> Message:
    if compile_expression(f"(?:{expression})") is None:
        expression += r"\E"  # it ends within \Q, which would quote the parenthesis
    rewrite = {"pattern": {"regex": rf"\A(?:{expression})\z"}, "substitution": _MATCHED}
    return {
        "header": header,
        "on_header_present": {"metadata_namespace": "cilia", "key": key, "regex_value_rewrite": rewrite},
    }


def lua_literal(value: object) -> str:
    """Return a Lua literal. Every byte of a string is escaped, so that text cannot become code."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{name}={lua_literal(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return "{" + ",".join(map(lua_literal, value)) + "}"
    if isinstance(value, str):
        return '"' + "".join(f"\\{byte}" for byte in value.encode()) + '"'
    return "true" if value else "false"
