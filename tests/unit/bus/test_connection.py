"""Typed requests over a real nats-server."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from nats.aio.msg import Msg

from cilia.bus import Bus, BusConfig, connect_bus
from cilia.bus.link import Link
from cilia.bus.rpc.calls import serve
from cilia.contracts.ipam import Granted, GrowBlocks
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.runtime.errors import Refused, Unavailable
from laboratory.programs.servers import start_nats
from laboratory.wait import wait_until


@pytest.fixture
async def bus() -> AsyncIterator[Bus]:
    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            yield bus


async def grow(request: GrowBlocks) -> Granted:
    if request.pool == "empty":
        raise Refused(Problem(ProblemCode.EXHAUSTED, "the pool is used up"))
    if request.pool == "slow":
        await asyncio.sleep(0.3)
    if request.pool == "large":
        return Granted("0" * 2_000_000, 7)  # type: ignore[arg-type]
    if request.pool == "bug":
        raise KeyError("oops")
    return Granted("10.0.0.0/26", 7)  # type: ignore[arg-type]


@pytest.fixture
async def served(bus: Bus) -> AsyncIterator[str]:
    server = asyncio.create_task(serve(bus, "ipam", {"grow": (GrowBlocks, grow)}, concurrency=2, waiting=0))
    await bus.flush()
    await asyncio.sleep(0.02)
    yield bus.subjects.request("ipam", "grow")
    server.cancel()


def want(pool: str) -> GrowBlocks:
    return GrowBlocks("a", 1, pool)  # type: ignore[arg-type]


async def test_nats_request_returns_response_or_error_with_reason(bus: Bus, served: str) -> None:
    assert (await bus.request(served, want("default"), Granted)).cidr == "10.0.0.0/26"
    with pytest.raises(Refused, match="exhausted: the pool is used up"):
        await bus.request(served, want("empty"), Granted)
    with pytest.raises(Refused, match="internal: KeyError"):
        await bus.request(served, want("bug"), Granted)


async def test_malformed_rpc_request_error_names_field(bus: Bus, served: str) -> None:
    with pytest.raises(Refused) as refused:
        await bus.request(f"{served}.a", Problem(ProblemCode.INTERNAL, "y"), Granted)
    assert refused.value.problem.code is ProblemCode.INVALID
    assert "node" in refused.value.problem.message


async def test_nats_requests_over_concurrency_limit_get_busy_error(bus: Bus, served: str) -> None:
    answers = await asyncio.gather(
        *(bus.request(served, want("slow"), Granted) for _ in range(4)), return_exceptions=True
    )
    assert [isinstance(each, Granted) for each in answers] == [True, True, False, False]
    assert all("busy" in str(each) for each in answers[2:])


async def test_oversized_nats_message_error_gives_size_and_limit(bus: Bus, served: str) -> None:
    with pytest.raises(Refused, match=r"the request ipam.grow has 2,000,\d+ bytes; the bus .* 1,048,576 \(max_payload"):
        await bus.request(served, want("x" * 2_000_000), Granted)
    with pytest.raises(Refused, match=r"the response to 'grow' has 2,000,\d+ bytes; the bus allows at most 1,048,576"):
        await bus.request(served, want("large"), Granted)
    with pytest.raises(Unavailable, match=r"failed to publish on a: the message has 2,000,000 bytes"):
        await bus.publish("a", bytes(2_000_000))
    assert (await bus.request(served, want("default"), Granted)).cidr == "10.0.0.0/26"


async def test_nats_message_size_limit_includes_headers(bus: Bus) -> None:
    headers = {"traceparent": "x" * 55}
    received: asyncio.Queue[int] = asyncio.Queue()

    async def deliver(message: Msg) -> None:
        received.put_nowait(len(message.data))

    await bus.subscribe("a", deliver)
    room = 1_048_576 - len("NATS/1.0\r\ntraceparent: \r\n\r\n") - 55
    with pytest.raises(Unavailable, match="has 1,048,577 bytes"):
        await bus.publish("a", bytes(room + 1), headers=headers)
    await bus.publish("a", bytes(room), headers=headers)
    async with asyncio.timeout(5):
        assert await received.get() == room
    assert bus.counters.disconnects == 0


async def test_nats_unavailable_error_names_unresponsive_service(bus: Bus, served: str) -> None:
    with pytest.raises(Unavailable, match="policy is unavailable: no running instance serves 'apply'"):
        await bus.request(bus.subjects.request("policy", "apply"), Empty(), Empty)
    with pytest.raises(Unavailable, match="ipam is unavailable: no answer to 'grow' within"):
        await bus.request(served, want("slow"), Granted, timeout=0.05)


async def test_unreachable_nats_server_raises_unavailable() -> None:
    config = BusConfig(urls=("nats://127.0.0.1:9",), connect_seconds=0.3)
    with pytest.raises(Unavailable, match="no connection to nats://127"):
        async with connect_bus(config, cluster="test", name="tests"):
            pass


async def flush_until_it_fails(bus: Bus) -> None:
    for _ in range(100):
        await bus.flush(timeout=1.0)


async def test_nats_flush_during_outage_does_not_hang() -> None:
    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            again = asyncio.Event()
            bus.on_reconnect(again.set)
            server.kill()
            with pytest.raises(Unavailable):
                await flush_until_it_fails(bus)
            server.start()
            async with asyncio.timeout(5):
                await again.wait()
                await bus.flush()
            assert bus.counters.disconnects == 1


async def test_flush_fails_when_nats_server_is_down() -> None:
    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            server.kill()
            await wait_until(lambda: not bus.connected)
            with pytest.raises(Unavailable, match="the connection to NATS is down"):
                await bus.flush()


async def test_nats_flush_during_reconnect_leaves_connection_working(monkeypatch: pytest.MonkeyPatch) -> None:
    shake_hands, shaken, heard = Link._process_connect_init, asyncio.Event(), asyncio.Queue[Msg]()

    async def shake_hands_and_hang(link: Link) -> None:
        await shake_hands(link)
        monkeypatch.undo()
        server.freeze()
        shaken.set()

    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            await bus.subscribe("echo", heard.put)
            monkeypatch.setattr(Link, "_process_connect_init", shake_hands_and_hang)
            await server.restart()
            await shaken.wait()
            with pytest.raises(Unavailable):
                await bus.flush()
            await asyncio.sleep(0.01)
            server.thaw()
            async with asyncio.timeout(10):
                await bus.wait_connected()
                await bus.publish("echo", b"")
                await heard.get()
            assert bus.counters.disconnects == 1


async def test_late_reply_to_timed_out_nats_flush_keeps_connection_open() -> None:
    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            server.freeze()
            with pytest.raises(Unavailable, match="did not confirm the sent messages within"):
                await flush_until_it_fails(bus)
            await asyncio.sleep(0.01)
            server.thaw()
            await bus.flush()
            assert bus.counters.disconnects == 0


async def test_nats_client_reconnects_after_reader_task_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    with start_nats() as server:
        config = BusConfig(urls=(server.url,), ping_seconds=3600)
        async with connect_bus(config, cluster="test", name="tests") as bus:
            await bus.subscribe("echo", asyncio.Queue[Msg]().put)
            monkeypatch.setattr(Link, "_process_msg", None)
            await bus.publish("echo", b"")
            await wait_until(lambda: bus.counters.reconnects == 1)


async def test_nats_reconnect_log_omits_password(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    with start_nats(options=("--user", "ann", "--pass", "c4n4ry")) as server:
        url = server.url.replace("//", "//ann:c4n4ry@")
        async with connect_bus(BusConfig(urls=(url,)), cluster="test", name="tests") as bus:
            server.kill()
            server.start()
            await wait_until(lambda: bus.counters.reconnects)
    (told,) = (vars(each) for each in caplog.records if each.message == "reconnected to the bus (NATS)")
    assert told["url"] == server.url.removeprefix("nats://")


async def test_publish_to_frozen_nats_server_can_be_cancelled() -> None:
    """nats-py swallows a cancellation that arrives while it waits for space in its send buffer."""
    with start_nats() as server:
        async with connect_bus(BusConfig(urls=(server.url,)), cluster="test", name="tests") as bus:
            sent, is_over = 0, False

            async def keep_publishing() -> None:
                nonlocal sent
                while not is_over:
                    await bus.publish("subject", bytes(500_000))
                    sent += 1

            async def is_blocked() -> bool:
                before = sent
                await asyncio.sleep(0.1)
                return sent == before

            server.freeze()
            publisher = asyncio.create_task(keep_publishing())
            await wait_until(is_blocked)
            publisher.cancel()
            await asyncio.wait([publisher], timeout=3)
            was_cancelled, is_over = publisher.cancelled(), True
            server.thaw()
            await asyncio.wait([publisher])
    assert was_cancelled
