"""Enforces the egress policies of pods (:mod:`cilia.contracts.gateway_denials`).

HTTP routes look their client up in files (:mod:`services.gateway.supervisor`), because each open
stream would keep its own version of a list in Envoy's configuration. Only the routes with a
*guarded* backend, which is denied to some pod, run that filter.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from cilia.contracts.gateway_denials import listener_name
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
  local route, start = request:metadata(), 1
  while start < #listed do
    local stop = listed:find("\\n", start, true)
    local line = listed:sub(start, stop)
    start = stop + 1
    for backend in route:get("backends"):gmatch("%S+") do
      local is_listed = line:find(" " .. backend .. " ", 1, true) ~= nil
      if is_listed ~= (line:sub(1, 1) == "{INVERTED}") and not line:find(route:get("listener"), 1, true) then
        request:streamInfo():dynamicMetadata():set("cilia", "denied", "denied")  -- for the access log
        return request:respond({{[":status"] = "403"}}, "Access denied\\n")
      end
    end
  end
end
"""
DENIAL_FILTER: Final = extension(
    "filters.http.lua.v3.Lua", default_source_code={"inline_string": _SCRIPT}, clear_route_cache=False
) | {"disabled": True}
_ENABLED: Final = {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}}


def client_file(group: DeniedBackends) -> str:
    """Return the text that the filter reads: one line for each list, with the exempt listeners."""
    lines = [(INVERTED * group.is_inverted, *group.backends)]
    if group.named_ports:
        lines.append((INVERTED * group.is_elsewhere_inverted, *group.named_ports, *group.elsewhere))
    return "".join(f"{' '.join(each)} \n" for each in lines)


class _Listed(NamedTuple):
    """One list of a group's backends."""

    backends: frozenset[str]
    is_inverted: bool
    exempt_ports: tuple[str, ...] = ()

    def denies_any(self, backends: frozenset[str]) -> bool:
        return not backends <= self.backends if self.is_inverted else not backends.isdisjoint(self.backends)


class Denials:
    """The groups of denied clients."""

    def __init__(self) -> None:
        self._groups: dict[str, tuple[_Listed, ...]] = {}
        self._group_of: dict[str, str] = {}
        self._members: dict[str, set[str]] = {}
        self._inverted = 0
        self._denying = Counter[str]()
        """The number of lists that deny each backend, less the inverted lists."""

    def put_groups(self, groups: Mapping[str, DeniedBackends | None]) -> None:
        """Add or remove groups."""
        for name, group in groups.items():
            for old in self._groups.pop(name, ()):
                self._count(old, -1)
            if group:
                self._groups[name] = (
                    _Listed(frozenset(group.backends), group.is_inverted),
                    _Listed(frozenset(group.elsewhere), group.is_elsewhere_inverted, group.named_ports),
                )
                for new in self._groups[name]:
                    self._count(new, 1)

    def _count(self, listed: _Listed, step: int) -> None:
        self._inverted += step * listed.is_inverted
        for backend in listed.backends:
            self._denying[backend] += -step if listed.is_inverted else step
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

    def denied_clients(self, backends: Iterable[Upstream], listener: str) -> list[str]:
        """Return the addresses that are denied any of some backends through a listener's port."""
        if not (guarded := self.guarded(backends)):
            return []
        groups = (
            name
            for name, lists in self._groups.items()
            if any(listener not in each.exempt_ports and each.denies_any(guarded) for each in lists)
        )
        return sorted(address for name in groups for address in self._members.get(name, ()))


@lru_cache(maxsize=1024)
def route_guard(guarded: frozenset[str], port: int) -> bytes:
    """Return bytes that, appended to an HTTP route on a port, make it check its clients."""
    name, listener = DENIAL_FILTER["name"], f" {listener_name(port, is_udp=False)} "
    fields: Message = {
        "metadata": {"filter_metadata": {name: {"backends": " ".join(sorted(guarded)), "listener": listener}}},
        "typed_per_filter_config": {name: _ENABLED},
    }
    return encode_json("envoy.config.route.v3.Route", fields) if guarded else b""
