"""Tests that a leader that is cut off steps down with a reason, and that another replica takes
over.
"""

import asyncio
import signal
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

import pytest

from cilia.contracts.keys import Keys
from laboratory.faults.link import Link, LinkDirection, linked
from laboratory.programs.servers import free_port
from laboratory.programs.services import Harness, Service
from laboratory.wait import wait_until

pytestmark = pytest.mark.chaos


@dataclass
class Leader:
    """A replica that leads, and what it hangs on."""

    service: Service
    bus: Link
    etcd: Link

    def end(self, number: signal.Signals) -> None:
        self.service.process.send_signal(number)


def health(port: int) -> str:
    """Return what a replica says of itself; empty if it doesn't answer."""
    try:
        with urlopen(f"http://127.0.0.1:{port}/healthz", timeout=1) as answer:
            return str(answer.read().decode())
    except HTTPError as error:
        return error.read().decode()
    except (URLError, OSError):
        return ""


@pytest.mark.parametrize(
    ("name", "fault", "reason"),
    [
        ("operator", lambda leader: leader.end(signal.SIGKILL), ""),
        ("operator", lambda leader: leader.end(signal.SIGSTOP), ""),
        ("ipam", lambda leader: leader.end(signal.SIGKILL), ""),
        ("ipam", lambda leader: leader.end(signal.SIGSTOP), ""),
        ("ipam", lambda leader: leader.bus.cut(), "the bus has not answered"),
        ("ipam", lambda leader: leader.bus.cut(LinkDirection.TO_SERVER), "the bus has not answered"),
        ("ipam", lambda leader: leader.bus.cut(LinkDirection.FROM_SERVER), "the bus has not answered"),
        ("ipam", lambda leader: leader.etcd.cut(), "etcd has been silent"),
        ("ipam", lambda leader: leader.etcd.cut(LinkDirection.TO_SERVER), "etcd has been silent"),
        ("ipam", lambda leader: leader.etcd.cut(LinkDirection.FROM_SERVER), "etcd has been silent"),
    ],
    ids=[
        *("operator killed", "operator stopped", "killed", "stopped", "bus", "to the bus", "from the bus"),
        *("etcd", "to etcd", "from etcd"),
    ],
)
async def test_partitioned_leader_steps_down_with_reason_and_is_replaced(
    stage: Harness, name: str, fault: Callable[[Leader], None], reason: str
) -> None:
    async def leads(replica: str) -> bool:
        record = await stage.kvstore.get(Keys(stage.cluster).leader(name))
        return record is not None and record.value == replica.encode()

    port = free_port()
    async with AsyncExitStack() as stack:
        bus = await stack.enter_async_context(linked(stage.nats))
        etcd = await stack.enter_async_context(linked(stage.etcd))
        settings = {"nats_urls": f"nats://{bus.address}", "etcd_endpoints": etcd.address}
        settings["telemetry_listen"] = f"127.0.0.1:{port}"
        first = await stack.enter_async_context(stage.service(name, "first", **settings))
        await wait_until(lambda: leads("first"))
        await stack.enter_async_context(stage.inside(name, "second"))
        await wait_until(lambda: asyncio.to_thread(lambda: health(port) == "ok\n"))
        assert await leads("first")
        fault(Leader(first, bus, etcd))
        try:
            await wait_until(lambda: leads("second"))
            if reason:
                await wait_until(lambda: asyncio.to_thread(lambda: reason in health(port)))
                bus.mend()
                etcd.mend()
                await wait_until(lambda: asyncio.to_thread(lambda: health(port) == "ok\n"))
                assert await leads("second")
        finally:
            if first.process.returncode is None:
                first.process.send_signal(signal.SIGCONT)
