"""Tests that the SNAT port range adapts when the node's ephemeral port range changes."""

import asyncio

import pytest

from services.agent.core.nat.subsystem import NatPortRange


class Word:
    """The word that the programs read."""

    def __init__(self) -> None:
        self.ranges: list[tuple[int, int]] = []
        self.changed = asyncio.Event()
        self.closed = False

    def set_range(self, first: int, last: int) -> bool:
        is_new = [(first, last)] != self.ranges[-1:]
        if is_new:
            self.ranges.append((first, last))
            self.changed.set()
        return is_new

    def close(self) -> None:
        self.closed = True


class Node:
    """A node whose setting changes, or can't be read."""

    def __init__(self) -> None:
        self.local = 32_768, 60_999
        self.failure: Exception | None = None

    def read(self) -> tuple[int, int]:
        if self.failure:
            raise self.failure
        return self.local


def test_ephemeral_port_range_change_moves_snat_range() -> None:
    node, word = Node(), Word()
    ports = NatPortRange(word, 5.0, node.read)  # type: ignore[arg-type]
    ports.update_range()
    node.local = 1024, 32_767
    ports.update_range()
    ports.update_range()
    assert word.ranges == [(1024, 29_999), (32_768, 65_535)]


@pytest.mark.parametrize("failure", [OSError("gone"), ValueError("not two numbers")])
def test_unreadable_port_range_sysctl_keeps_snat_range(failure: Exception) -> None:
    node, word = Node(), Word()
    ports = NatPortRange(word, 5.0, node.read)  # type: ignore[arg-type]
    ports.update_range()
    node.failure = failure
    ports.update_range()
    assert word.ranges == [(1024, 29_999)]


async def test_ephemeral_port_range_watcher_polls_until_cancelled() -> None:
    node, word = Node(), Word()
    ports = NatPortRange(word, 0.0, node.read)  # type: ignore[arg-type]
    looking = asyncio.create_task(ports.run())
    await word.changed.wait()
    looking.cancel()
    await asyncio.gather(looking, return_exceptions=True)
    ports.close()
    assert word.closed
