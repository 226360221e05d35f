"""Reads and answers the data plane's requests to move connections (bpf/maps/proxy_moves.h)."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import ExitStack
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import MoveState, ProxyRule
from cilia.abi.structs import Move, MoveKey
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.ring import RingBuffer
from services.proxy.resources.stream_reports import AddressPort

_RING_RECORDS: Final = 4096


def base_listener_id(listener: int) -> int:
    """Return the part of an ID that a listener shares with its versions and its auditing copy."""
    return listener & ~(ProxyRule.VERSION | ProxyRule.AUDITED)


def move_key(listener: int, server: AddressPort, client: AddressPort) -> MoveKey:
    """Return the key of a connection that a listener has accepted."""
    return MoveKey(pack_address(client), pack_address(server), client[1], server[1], base_listener_id(listener))


def pack_address(end: AddressPort) -> bytes:
    """Return an end's address as the data plane stores it."""
    return end[0].packed if end[0].version == 6 else bytes(10) + b"\xff\xff" + end[0].packed


def describe_ends(key: MoveKey) -> tuple[str, str]:
    """Return the client and the server as Envoy writes them."""

    def describe(address: IPv6Address, port: int) -> str:
        return f"{address.ipv4_mapped or f'[{address}]'}:{port}"

    return describe(IPv6Address(key.client), key.client_port), describe(IPv6Address(key.server), key.server_port)


class MoveTable:
    """The pinned map. Methods raise DatapathError or OSError.

    Attributes:
        entries: The entries as last read. A change replaces the dictionary.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self.entries: dict[MoveKey, Move] = {}
        self._changed = changed
        self._opened = ExitStack()
        self._map: Map[MoveKey, Move] | None = None
        self._ids: list[int] = []
        self._is_stale = False

    def open(self, pins: Path) -> None:
        """Open the maps unless they are open. After a boot, the agent may not have pinned them."""
        paths = pins / maps.PROXY_MOVES.name, pins / maps.MOVE_EVENTS.name
        if not all(map(Path.exists, paths)) or (ids := [open_map_info(each).id for each in paths]) == self._ids:
            return
        self.close()
        self._map, self._is_stale = self._opened.enter_context(Map.open_pinned(pins, maps.PROXY_MOVES)), True
        ring = RingBuffer.open_pinned(pins, maps.MOVE_EVENTS, record_size=4, limit=_RING_RECORDS)
        self._opened.enter_context(ring)
        asyncio.get_running_loop().add_reader(ring.fileno(), self._on_event, ring)
        self._opened.callback(asyncio.get_running_loop().remove_reader, ring.fileno())
        self._ids = ids

    def close(self) -> None:
        """Close the maps."""
        self._map, self._ids = None, []
        self._opened.close()

    def refresh(self) -> None:
        """Read the entries if the data plane has changed any."""
        if self._map is not None and self._is_stale:
            self.entries, self._is_stale = dict(self._map.items()), False

    def set_states(self, keys: Collection[MoveKey], state: MoveState) -> None:
        """Set the state of some entries."""
        changes = {key: self.entries[key]._replace(state=state) for key in keys if self.entries[key].state != state}
        if self._map is not None and changes:
            self._map.update_many(changes.items())
            self.entries = self.entries | changes

    def delete(self, keys: Collection[MoveKey]) -> None:
        """Delete some entries."""
        if self._map is not None and keys:
            self._map.delete_many(keys)
            self.entries = {key: each for key, each in self.entries.items() if key not in keys}

    def _on_event(self, ring: RingBuffer) -> None:
        ring.drain()
        self._is_stale = True
        self._changed()
