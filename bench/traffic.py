"""Compiles and runs bench/native/traffic.c, the traffic generator between network namespaces.

The C program also takes the measurements, so that Python's speed does not affect them.
"""

import os
import subprocess
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, Self

import msgspec
from msgspec import Struct

from tools.build import CC_FLAGS

SOURCE: Final = Path(__file__).parent / "native" / "traffic.c"
PORT: Final = 20000
"""The servers' port. Mode ``flows`` also uses the next 99."""
FLOW_PORTS: Final = 100
CPU: Final = 0
"""The CPU that runs the client, the server and all packet processing."""
HIGHEST: Final = -20
UNDISTURBED: Final = 0.97
"""Share of the CPU that traffic must have had; a run that had less is repeated."""
TRIES: Final = 3


class Sample(Struct, frozen=True):
    """Sample of one run."""

    count: int
    """Number of transactions, or for a stream, bytes received."""
    seconds: float
    cpu_seconds: float
    """CPU time of the client, the server and ksoftirqd."""
    p50_ns: int
    """Latency of a transaction; 0 for a stream."""
    p99_ns: int

    @property
    def per_second(self) -> float:
        """Transactions or bytes per second of ``cpu_seconds``, which excludes other processes."""
        return self.count / self.cpu_seconds


@dataclass(frozen=True, slots=True)
class TrafficPath:
    """Path of traffic: network namespaces of client and server, and the server's IPv4 address."""

    client: Path
    server: Path
    address: str
    port: int = PORT

    @classmethod
    def of_many(cls, clients: Iterable[Path], servers: Iterable[Path], addresses: Iterable[str], port: int) -> Self:
        """Return the path of mode ``many``, in which each member is a comma-separated list."""
        client, server = (Path(",".join(map(str, namespaces))) for namespaces in (clients, servers))
        return cls(client, server, ",".join(addresses), port)


@dataclass(frozen=True, slots=True)
class Generator:
    """The compiled program."""

    program: Path
    softirqs: int
    """PID of the CPU's ksoftirqd thread."""

    def run(
        self,
        mode: str,
        way: TrafficPath,
        seconds: float,
        *,
        flows: int = FLOW_PORTS,
        at_start: Callable[[], None] = lambda: None,
        shares_cpu: bool = False,
    ) -> Sample:
        """Run traffic over one path.

        Args:
            mode: ``rr``, ``apart``, ``crr``, ``many``, ``stream`` or ``flows``; see traffic.c.
            flows: Number of flows in mode ``flows``.
            at_start: Called in each attempt, when the measurement starts.
            shares_cpu: Accept a run in which other processes used the CPU, instead of repeating it.

        Raises:
            TrafficFailed: The generator failed, and printed the reason to stderr.
        """
        numbers = (way.port, seconds, CPU, self.softirqs, flows)
        command = [str(part) for part in (self.program, mode, way.client, way.server, way.address, *numbers)]
        for _ in range(TRIES):
            sample = _run(command, at_start)
            if shares_cpu or sample.cpu_seconds > UNDISTURBED * sample.seconds:
                break
        return sample


def _run(command: list[str], at_start: Callable[[], None]) -> Sample:
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout
        if process.stdout.readline():
            at_start()
        result = process.stdout.read()
    if process.returncode:
        raise TrafficFailed(command)
    return msgspec.json.decode(result, type=Sample)


class TrafficFailed(Exception):
    """The traffic generator exited with an error."""

    def __init__(self, command: list[str]) -> None:
        super().__init__(f"failed: {' '.join(command)}")


@contextmanager
def compiled_generator() -> Iterator[Generator]:
    """Compile the generator, and raise ksoftirqd to the traffic's priority during the block.

    Otherwise, unrelated processes could delay a packet by milliseconds.
    """
    (softirqs,) = (int(path.parent.name) for path in Path("/proc").glob("[0-9]*/comm") if _is_ksoftirqd(path))
    former = os.getpriority(os.PRIO_PROCESS, softirqs)
    with TemporaryDirectory() as scratch:
        program = Path(scratch) / "traffic"
        subprocess.run(["cc", *CC_FLAGS, "-o", str(program), str(SOURCE)], check=True)
        os.setpriority(os.PRIO_PROCESS, softirqs, HIGHEST)
        try:
            yield Generator(program, softirqs)
        finally:
            os.setpriority(os.PRIO_PROCESS, softirqs, former)


def _is_ksoftirqd(comm: Path) -> bool:
    try:
        return comm.read_text().strip() == f"ksoftirqd/{CPU}"
    except (FileNotFoundError, ProcessLookupError):
        return False
