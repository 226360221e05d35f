"""Sends a UDP flood in a local cluster, so that tests can measure the effect on other pods.

It runs as a separate process in the sender's network namespace, and cycles through a range of
destination ports. With ``fresh``, each datagram has a new socket and source port, like a DNS query.
"""

import argparse
import os
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from laboratory.programs.forked import fork

PROGRAM: Final = "laboratory.traffic.flood"
PAYLOAD: Final = bytes(32)
HIGHEST: Final = -20
LOOK: Final = 64
"""Number of datagrams between two checks of the rate."""


@contextmanager
def flooding(
    sender: Machine,
    address: str,
    first: int,
    last: int = 0,
    *,
    fresh: bool = False,
    per_second: int = 0,
    cpu: int | None = None,
) -> Iterator[None]:
    """Send datagrams to the ports ``first`` to ``last`` of an address during the block.

    Args:
        last: By default ``first``.
        fresh: Send each datagram from a new socket.
        per_second: The rate; 0 is unlimited.
        cpu: Pin the sender to this CPU, at the highest priority.
    """
    words = [address, str(first), str(last or first), "--per-second", str(per_second)]
    words += ["--fresh"] if fresh else []
    words += [] if cpu is None else ["--cpu", str(cpu)]
    process = fork(PROGRAM, words, network=netns_path(sender.network))
    try:
        yield
    finally:
        process.kill()
        process.wait(10)


def flood(address: str, first: int, last: int, *, fresh: bool, per_second: int) -> None:
    """Send until killed, ignoring send errors such as full buffers."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    opened = socket.socket(family, socket.SOCK_DGRAM)
    sent, began = 0, time.monotonic()
    while True:
        if fresh:
            opened.close()
            opened = socket.socket(family, socket.SOCK_DGRAM)
        with suppress(OSError):
            opened.sendto(PAYLOAD, (address, first + sent % (last - first + 1)))
        sent += 1
        if per_second and sent % LOOK == 0:
            time.sleep(max(0.0, began + sent / per_second - time.monotonic()))


def main() -> None:
    """Entry point of the process."""
    parser = argparse.ArgumentParser(description="Flood an address with datagrams.")
    parser.add_argument("address")
    parser.add_argument("first", type=int, help="first destination port")
    parser.add_argument("last", type=int, help="last destination port")
    parser.add_argument("--fresh", action="store_true", help="use a new source port for each datagram")
    parser.add_argument("--per-second", type=int, default=0, help="datagrams per second (default: unlimited)")
    parser.add_argument("--cpu", type=int, help="run on this CPU, at the highest priority")
    arguments = parser.parse_args()
    if arguments.cpu is not None:
        os.sched_setaffinity(0, {arguments.cpu})
        os.setpriority(os.PRIO_PROCESS, 0, HIGHEST)
    flood(
        arguments.address,
        arguments.first,
        arguments.last,
        fresh=arguments.fresh,
        per_second=arguments.per_second,
    )


if __name__ == "__main__":
    main()
