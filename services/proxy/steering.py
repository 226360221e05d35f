"""Steers proxied connections to Envoy's listening sockets, with the BPF programs of bpf/proxy.c.

Only the BPF link is pinned. At each start, ``cilia-proxy`` loads a new copy of the program and
fills its map with the sockets. It then replaces the link's program atomically.
"""

import socket
import struct
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.envoy.processes import LOOKUP_PIN
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.kernel.datapath.raw_map import RawMap
from cilia.kernel.proxy_link import INNER_DEVICE
from cilia.model.http.files import Listener
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.tc import Side, TrafficControl
from services.proxy.process import EnvoyProcess, listens_on

_KEY: Final = struct.Struct("=II")  # struct listener_key
_NUMBER: Final = struct.Struct("=I")
_MAP: Final = "listeners"
PRIVATE_MAPS: Final = frozenset({_MAP, "directions", "probes", "accepting", "scratch"})


class Steering:
    """One loaded program. All methods raise DatapathError or OSError."""

    def __init__(self, pins: Path) -> None:
        self._pin = pins / LOOKUP_PIN
        self._handshakes = open_map_info(pins / maps.HANDSHAKES.name)
        options = LoadOptions(
            pin_directory=pins,
            max_entries={maps.HANDSHAKES.name: self._handshakes.max_entries},
            private_maps=PRIVATE_MAPS | {maps.HTTP_PROXY.name},
        )
        self._object = load(OBJECTS_DIR / "proxy.o", options)
        self._sockets = RawMap(self._object.map_fd(_MAP), _MAP)
        self._directions = RawMap(self._object.map_fd("directions"), "directions")
        self._probed: set[tuple[int, bool]] = set()
        self._probing_ifindex = 0
        self._ports: dict[tuple[int, int], int] = {}
        """(listener ID, family) -> port of the socket in the map."""

    def is_current(self, pins: Path) -> bool:
        """Return True if the program reads the map that the data plane writes."""
        return open_map_info(pins / maps.HANDSHAKES.name) == self._handshakes

    def attach(self, netns: int) -> None:
        """Make this the namespace's program. A pinned link must not be of another namespace."""
        self._attach_probes(netns)
        program = self._object.program("select_listener")
        with suppress(DatapathError), Link.open_pinned(self._pin) as link:
            link.update(program)
            return
        self._pin.unlink(missing_ok=True)
        with Link.attach(program, AttachType.SK_LOOKUP, netns) as link:
            link.pin(self._pin)

    def _attach_probes(self, netns: int) -> None:
        with inside(f"/proc/self/fd/{netns}"):
            ifindex = {name: index for index, name in socket.if_nameindex()}.get(INNER_DEVICE)
            if ifindex and ifindex != self._probing_ifindex:
                with TrafficControl() as control:
                    control.ensure_clsact(ifindex)
                    control.replace_filter(
                        ifindex, Side.INGRESS, self._object.program("probe_servers").fileno(), "probes"
                    )
                self._probing_ifindex = ifindex

    def set_probed_listeners(self, listeners: Iterable[Listener]) -> None:
        """Set the listeners that accept a connection only if its server would."""
        wanted = {(each.id, not each.egress) for each in listeners}
        for gone in self._probed - wanted:
            self._directions.delete_bytes(_NUMBER.pack(gone[0]))
            self._probed.remove(gone)
        for number, is_ingress in wanted - self._probed:
            self._directions.update_bytes(_NUMBER.pack(number), _NUMBER.pack(is_ingress))
            self._probed.add((number, is_ingress))

    def forget_closed(self) -> None:
        """Notice the entries that the kernel removed because Envoy closed their sockets."""
        present = set(map(_KEY.unpack, self._sockets.walk()))
        self._ports = {key: port for key, port in self._ports.items() if key in present}

    def steer(self, envoy: EnvoyProcess, ports: Mapping[tuple[int, int], int]) -> bool:
        """Steer to ``ports``, given by listener ID and family. Return True if all listen."""
        if ports == self._ports:
            return True
        for key in self._ports.keys() - ports.keys():
            self._sockets.delete_bytes(_KEY.pack(*key))
            del self._ports[key]
        missing = {(port, key[1]): key for key, port in ports.items() if self._ports.get(key) != port}
        for opened in envoy.tcp_sockets() if missing else ():
            for port, family in listens_on(opened) & missing.keys():
                key = missing.pop((port, family))
                # Connections inherit the mark, so services.proxy.process knows their listener.
                opened.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, struct.pack("=I", key[0]))
                self._sockets.update_bytes(_KEY.pack(*key), struct.pack("=Q", opened.fileno()))
                self._ports[key] = port
            if not missing:
                break
        return not missing

    def close(self) -> None:
        """Close the descriptors. An attached program keeps working."""
        self._sockets.close()
        self._directions.close()
        self._object.close()
