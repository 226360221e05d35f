"""Enforces the explicit egress denials of pods (:mod:`cilia.contracts.gateway_denials`).

HTTP routes look their client up in files (:mod:`services.gateway.supervisor`), because each open
stream would keep its own version of a list in Envoy's configuration. Only the routes with a
*guarded* backend, which is denied to some pod, run that filter.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from cilia.contracts.gateway_routes import Upstream
from cilia.envoy.gateway_link import DeniedBackends, backends_key
from cilia.envoy.xds.messages import Message, extension
from services.gateway.resources.encoding import encode_json

CLIENTS_DIRECTORY: Final = "denials/clients"
"""Relative to Envoy's working directory."""
INVERTED: Final = "!"
_SCRIPT: Final = f"""
jit.off()
function envoy_on_request(request)
  local peer = request:streamInfo():downstreamDirectRemoteAddress()
  local file, _, code = io.open("{CLIENTS_DIRECTORY}/" .. (peer:match("^%[(.*)%]:") or peer:match("^(.*):")))
  if code == 2 then return end  -- ENOENT
  local listed = file and file:read("*a")
  if file then file:close() end
  if not listed then return request:respond({{[":status"] = "503"}}, "Failed to read the client's policy\\n") end
  for backend in request:metadata():get("backends"):gmatch("%S+") do
    if (listed:find(" " .. backend .. " ", 1, true) ~= nil) ~= (listed:sub(1, 1) == "{INVERTED}") then
      request:streamInfo():dynamicMetadata():set("cilia", "denied", "denied")  -- for the access log
      return request:respond({{[":status"] = "403"}}, "Access denied\\n")
    end
  end
end
"""
DENIAL_FILTER: Final = extension(
    "filters.http.lua.v3.Lua", default_source_code={"inline_string": _SCRIPT}, clear_route_cache=False
) | {"disabled": True}
_ENABLED: Final = {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}}


class Denials:
    """The groups of denied clients."""

    def __init__(self) -> None:
        self._groups: dict[str, tuple[frozenset[str], bool]] = {}
        self._group_of: dict[str, str] = {}
        self._members: dict[str, set[str]] = {}
        self._inverted = 0
        self._denying = Counter[str]()
        """The number of groups that are denied each backend, less the inverted groups."""

    def put_groups(self, groups: Mapping[str, DeniedBackends | None]) -> None:
        """Add or remove groups."""
        for name, group in groups.items():
            if old := self._groups.pop(name, None):
                self._count(*old, -1)
            if group:
                self._groups[name] = frozenset(group.backends), group.is_inverted
                self._count(*self._groups[name], 1)

    def _count(self, backends: Iterable[str], is_inverted: bool, step: int) -> None:
        self._inverted += step * is_inverted
        for backend in backends:
            self._denying[backend] += -step if is_inverted else step
            if not self._denying[backend]:
                del self._denying[backend]

    def put_clients(self, clients: Mapping[str, str | None]) -> None:
        """Put addresses into groups, or take them out."""
        for address, group in clients.items():
            if old := self._group_of.pop(address, None):
                self._members[old].remove(address)
                if not self._members[old]:
                    del self._members[old]
            if group:
                self._group_of[address] = group
                self._members.setdefault(group, set()).add(address)

    def guarded(self, backends: Iterable[Upstream]) -> frozenset[str]:
        """Return the names of those backends that any group is denied."""
        names = (backends_key(each)[1] for each in backends) if self._groups else ()
        return frozenset(each for each in names if self._denying[each] + self._inverted)

    def denied_clients(self, backends: Iterable[Upstream]) -> list[str]:
        """Return the addresses that are denied any of some backends."""
        if not (guarded := self.guarded(backends)):
            return []
        groups = (
            name
            for name, (listed, is_inverted) in self._groups.items()
            if (not guarded <= listed if is_inverted else not guarded.isdisjoint(listed))
        )
        return sorted(address for name in groups for address in self._members.get(name, ()))


@lru_cache(maxsize=1024)
def route_guard(guarded: frozenset[str]) -> bytes:
    """Return bytes that, appended to an HTTP route, make it check its clients."""
    name = DENIAL_FILTER["name"]
    fields: Message = {
        "metadata": {"filter_metadata": {name: {"backends": " ".join(sorted(guarded))}}},
        "typed_per_filter_config": {name: _ENABLED},
    }
    return encode_json("envoy.config.route.v3.Route", fields) if guarded else b""
