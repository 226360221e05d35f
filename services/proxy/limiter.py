"""Measures who uses Envoy, and has the data plane hold back those over their share."""

import re
import resource
import socket
import time
from collections.abc import Iterator, Sequence
from ipaddress import IPv6Address
from itertools import islice
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import ProxyUser
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.system_calls import reset_connection
from cilia.model.http.files import ProxySettings, ProxyState, ProxyUsage
from cilia.runtime.diagnostics.recent import RECENT_SECONDS
from services.proxy.instance import EnvoyInstance
from services.proxy.move_table import pack_address
from services.proxy.process import ends_of, listener_of
from services.proxy.quotas import PRESSURE_FRACTION, PRESSURE_HEAP, SHEDDING_HEAP, STREAM_RESET_HEAP, find_over_quota

SAMPLE_SIZE: Final = 2048
"""Descriptors that one check inspects at most. Large users show in a sample."""
HOLD_NS: Final = 5 * 10**9
"""A limit ends by itself, in case the supervisor dies."""
_SHED_ONE_IN: Final = 3
_MAX_LISTED: Final = 3


class Limiter:
    """Checks the serving Envoy. Call ``check`` about once a second."""

    def __init__(self) -> None:
        self.usage = ProxyUsage()
        self.problem = ""
        self._report_until = 0.0
        self._reset_streams = 0

    async def check(self, envoy: EnvoyInstance, state: ProxyState) -> None:
        """Update the limits, and reset connections if memory is about to run out."""
        try:
            problem = self._check(envoy, state)
            if _peak_mib(envoy.record.pid) >= STREAM_RESET_HEAP * state.settings.max_memory_mib:
                before, self._reset_streams = self._reset_streams, await envoy.count_reset_streams()
                if self._reset_streams > before and not problem:
                    problem = f"{_low_memory_text(state.settings)}, and has reset {self._reset_streams} HTTP/2 streams"
        except (DatapathError, OSError) as error:
            problem = "" if envoy.process.has_ended else f"failed to limit the use of Envoy, will retry: {error}"
        if problem or time.monotonic() >= self._report_until:
            self.problem, self._report_until = problem, time.monotonic() + RECENT_SECONDS

    def _check(self, envoy: EnvoyInstance, state: ProxyState) -> str:
        capacity, heap = _capacity(state.settings), envoy.heap_bytes / (state.settings.max_memory_mib << 20)
        pressure, sample, connections = heap if heap >= PRESSURE_HEAP else 0.0, [], 0.0
        if pressure or _count_sockets(envoy.record.pid) >= PRESSURE_FRACTION * capacity:
            sample = [users for users, _ in _sample(envoy, state)]
            connections = len(sample) * max(envoy.process.max_descriptors / SAMPLE_SIZE, 1) / capacity
        limited = find_over_quota(sample, max(pressure, connections)) if sample else []
        if limited or self.usage.limited:
            _write_limits(Path(state.settings.pin_directory), limited)
        self.usage = ProxyUsage(heap_bytes=envoy.heap_bytes, limited=len(limited))
        if limited and heap >= SHEDDING_HEAP:
            theirs = (
                each for users, each in _sample(envoy, state) if users[limited[0].is_server] == limited[0].address
            )
            for each in islice(theirs, 0, None, _SHED_ONE_IN):
                reset_connection(each.fileno())
        if pressure > connections:
            cause = f"{_low_memory_text(state.settings)}, and resets its largest users"
        elif limited or connections >= SHEDDING_HEAP:
            cause = f"Envoy is short of connections (it has room for {capacity}; see proxy.max_connections)"
        else:
            return ""
        names = ", ".join(sorted(map(_describe, limited[:_MAX_LISTED])))
        return cause + (names and f"; new connections {names} are dropped (proxy-limit)")


def _low_memory_text(settings: ProxySettings) -> str:
    return f"Envoy is short of memory (proxy.max_memory_mib = {settings.max_memory_mib})"


def _peak_mib(pid: int) -> int:
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) >> 10 if found else 0


def _capacity(settings: ProxySettings) -> int:
    """Return the number of connections. Each needs two descriptors, whose limit Envoy inherits."""
    return min(settings.max_connections, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2)


def _count_sockets(pid: int) -> int:
    text = "".join(
        each.read_text() for name in ("sockstat", "sockstat6") if (each := Path(f"/proc/{pid}/net", name)).exists()
    )
    return sum(map(int, re.findall(r"TCP6?: inuse (\d+)", text)))


def _sample(envoy: EnvoyInstance, state: ProxyState) -> Iterator[tuple[tuple[bytes, bytes], socket.socket]]:
    is_egress: dict[int | None, bool] = {each.id: each.egress for each in state.listeners}
    for opened in envoy.process.tcp_sockets(sample=SAMPLE_SIZE):
        if (listener := listener_of(opened)) in is_egress and (ends := ends_of(opened)):
            yield (pack_address(ends[1]), b"" if is_egress[listener] else pack_address(ends[0])), opened


def _write_limits(pins: Path, limited: Sequence[ProxyUser]) -> None:
    with Map.open_pinned(pins, maps.PROXY_LIMITS) as table:
        table.delete_many(set(table.keys()).difference(limited))
        table.update_many((each, time.monotonic_ns() + HOLD_NS) for each in limited)


def _describe(user: ProxyUser) -> str:
    address = IPv6Address(user.address)
    return f"{'to' if user.is_server else 'from'} {address.ipv4_mapped or address}"
