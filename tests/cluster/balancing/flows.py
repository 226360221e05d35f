"""Helpers that open Service flows over many paths concurrently and check the results."""

import socket
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import BUFFER_BYTES, SO_RCVBUFFORCE
from cilia.runtime.net.netns import inside
from laboratory.balancing.clients import (
    ANSWER_SECONDS,
    DISTINCT_PORTS,
    SILENCE_SECONDS,
    SILENT,
    ClientPath,
    Flow,
    Target,
    distinct_flow,
    outcome,
)

ETH_P_ALL = 3


def ways_of(clients: Iterable[Machine], targets: list[Target]) -> list[ClientPath]:
    return [ClientPath(*each) for each in product(clients, targets)]


def expect(ways: list[ClientPath], wanted: str) -> None:
    """Assert that a new flow by each way has an outcome."""
    seconds = SILENCE_SECONDS if wanted == SILENT else ANSWER_SECONDS
    ports = [next(DISTINCT_PORTS) if wanted == SILENT else 0 for _ in ways]  # or a former flow answers
    with ThreadPoolExecutor(len(ways)) as threads:
        outcomes = threads.map(lambda way, port: outcome(*way, seconds=seconds, source_port=port), ways, ports)
        others = [f"{way}: {got}" for way, got in zip(ways, outcomes, strict=True) if got != wanted]
    assert not others, f"not {wanted}: {others}"


@contextmanager
def open_flows(ways: list[ClientPath]) -> Iterator[list[Flow]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(distinct_flow(way))) for way in ways]


@contextmanager
def frames_of(network: str, device: str) -> Iterator[list[bytes]]:
    """Yield a list that has, after the block, the frames that passed a device."""
    frames: list[bytes] = []
    with inside(netns_path(network)):
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        tap.bind((device, ETH_P_ALL))
    with tap:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        yield frames
        with suppress(BlockingIOError):
            while True:
                frames.append(tap.recv(192, socket.MSG_DONTWAIT))
