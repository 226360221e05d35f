"""Measures the time to add, read and remove thousands of idle WireGuard peers, and their memory.

``python -m bench.encryption.peers`` measures the kernel's WireGuard, and prints the results in one
line for ``make kernels``.
"""

import os
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.report import Figure, summarize
from cilia.contracts.encryption import DEFAULT_PORT, DEVICES
from laboratory.datapath.wireguard import linked_hosts
from services.agent.features.wireguard.driver import Peer

PEERS: Final = 5000
REMOVED: Final = 100
DEVICE: Final = DEVICES[0]


def make_peers(count: int) -> dict[str, Peer]:
    """Return dual-stack peers with random keys."""
    pairs = ((str(IPv4Address("198.18.0.1") + each), str(IPv6Address("fd18::1") + each)) for each in range(count))
    return {b64encode(os.urandom(32)).decode(): Peer(pair[0], DEFAULT_PORT, frozenset(pair)) for pair in pairs}


def measure_peers(program: str, count: int) -> Iterator[Figure]:
    """Time each operation once. ``program`` is wireguard-go, or empty for the kernel."""
    peers = make_peers(count)
    with TemporaryDirectory() as scratch, linked_hosts(program, Path(scratch)) as (host, _), host.entered():
        driver = host.driver
        driver.create(DEVICE)
        driver.generate_key(DEVICE)
        host.ip(f"link set {DEVICE} up")
        before = _read_kernel_mebibytes()
        yield _time("write", lambda: driver.write_peers(DEVICE, peers))
        if not program:
            yield summarize("encryption.peers.memory.mib", "MiB", [_read_kernel_mebibytes() - before])
        yield _time("read", lambda: driver.read(DEVICE))
        if not (state := driver.read(DEVICE)) or state.peers != peers:
            raise RuntimeError(f"{DEVICE} does not have the peers that were written")
        yield _time(f"remove_{REMOVED}", lambda: driver.write_peers(DEVICE, dict.fromkeys(list(peers)[:REMOVED])))
        yield _time("delete", lambda: driver.delete(DEVICE))


def _time(name: str, operation: Callable[[], object]) -> Figure:
    began = time.perf_counter()
    operation()
    return summarize(f"encryption.peers.{name}.ms", "ms", [1000 * (time.perf_counter() - began)])


def _read_kernel_mebibytes() -> float:
    rows = map(str.split, Path("/proc/meminfo").read_text().splitlines())
    return sum(int(row[1]) for row in rows if row[0] in ("SUnreclaim:", "Percpu:", "KernelStack:")) / 1024


if __name__ == "__main__":
    parts = (f"{each.name.split('.')[2]} {each.value:.1f} {each.unit}" for each in measure_peers("", PEERS))
    print(f"{PEERS} peers:", ", ".join(parts))
