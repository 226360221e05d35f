"""Tells the agent which of its retiring listeners have lost their last connection."""

from collections.abc import Iterable, Mapping
from typing import Final

from cilia.abi.enums import ProxyRule
from cilia.abi.structs import Move, MoveKey
from services.proxy.move_table import base_listener_id
from services.proxy.process import EnvoyProcess
from services.proxy.revocation import listener_of

SCAN_SECONDS: Final = 30.0
"""Minimum time between two scans for a listener, because a scan copies every socket of Envoy."""


class IdleListenerScanner:
    """Scans Envoy's sockets, but only while a listener is retiring."""

    def __init__(self) -> None:
        self._next_scan = 0.0
        self._scanned = frozenset[int]()

    def find_idle(
        self, retiring: tuple[int, ...], processes: Iterable[EnvoyProcess], now: float, *, moves: Mapping[MoveKey, Move]
    ) -> frozenset[int]:
        """Return the listeners without connections; none if no scan is due or the scan fails."""
        if not retiring or (now < self._next_scan and self._scanned.issuperset(retiring)):
            return frozenset()
        self._next_scan, self._scanned = now + SCAN_SECONDS, frozenset(retiring)
        try:
            marks = {listener_of(each) for process in processes for each in process.tcp_sockets()}
        except OSError:
            return frozenset()
        homes = {base_listener_id(each) for each in marks if each}
        marks |= {move.listener for key, move in moves.items() if key.home in homes}
        return frozenset(retiring) - {each & ~ProxyRule.AUDITED for each in marks if each}
