"""Dialling does not wait for dead addresses, and leaves only one connection open."""

import asyncio

import pytest

from cilia.runtime.net.dial import dial_first


@pytest.fixture(autouse=True)
def short_head_start(monkeypatch):
    monkeypatch.setattr("cilia.runtime.net.dial.HEAD_START_SECONDS", 0.001)


async def test_dial_passes_a_silent_address_and_closes_surplus_connections():
    both, closed = asyncio.Barrier(2), []

    async def connect(address):
        await (asyncio.Event() if address == "silent" else both).wait()
        return address

    _, connection = await dial_first(["silent", "a", "b"], connect, closed.append)
    assert sorted([connection, *closed]) == ["a", "b"]


async def test_dial_failure_names_every_address():
    async def connect(_):
        raise TimeoutError

    with pytest.raises(ConnectionError) as failure:
        await dial_first(["a", "b"], connect, print)
    assert sorted(str(failure.value).split("; ")) == ["a: timed out", "b: timed out"]
