"""Tests that the NATS client treats a connection that has just closed as unavailable."""

from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from cilia.bus.client import Bus
from cilia.contracts.messages import Empty
from cilia.contracts.subjects import Subjects
from cilia.runtime.errors import Unavailable


class ClosedClient:
    """A client of nats-py over a transport that uvloop has closed."""

    max_payload = 1 << 20

    async def publish(self, *_: object, **__: object) -> None:
        raise RuntimeError("unable to perform operation on <TCPTransport closed=True>; the handler is closed")

    request = flush = close = publish


def closed_bus() -> Bus:
    bus = Bus(cast(Any, ClosedClient()), Subjects("test"))
    bus.on_connect()
    return bus


async def test_nats_send_on_closed_transport_raises_unavailable() -> None:
    bus = closed_bus()
    with pytest.raises(Unavailable, match="the handler is closed"):
        await bus.publish("subject", b"")
    with pytest.raises(Unavailable, match="the handler is closed"):
        await bus.request(bus.subjects.request("ipam", "status"), Empty(), Empty)


@pytest.mark.parametrize("error", [RuntimeError("the handler is closed"), ConnectionResetError("Connection lost")])
async def test_closing_already_closed_nats_client_does_not_raise(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ClosedClient, "close", AsyncMock(side_effect=error))
    await closed_bus().close()
