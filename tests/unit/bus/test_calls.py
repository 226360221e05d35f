"""Tests the request server on a fake bus: decoding, load limits, responses and handler
exceptions.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import msgspec
import pytest

from cilia.bus.payload import PATIENCE, patience_of, with_patience
from cilia.bus.rpc.calls import BUSY, Calls, LifoSemaphore, decode_problem, serve, serve_node
from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.ipam import Granted, GrowBlocks, RegisterNode
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.runtime.errors import Refused, Unavailable
from tests.fakes.bus import Broker, FakeBus
from tests.fakes.clock import end, in_fake_time, settle
from tests.fakes.etcd import FakeEtcd


async def grow(request: GrowBlocks) -> Granted:
    match request.pool:
        case "slow":
            await asyncio.sleep(1)
        case "empty":
            raise Refused(Problem(ProblemCode.EXHAUSTED, "all granted", "pool", "empty"))
        case "away":
            raise Unavailable("etcd", "gone")
        case "bug":
            raise KeyError("a bug")
        case "large":
            return Granted("x" * 2_000_000, Revision(1))
    return Granted("10.0.0.0/26", Revision(1))


CALLS: Calls = {"grow": (GrowBlocks, grow)}


@asynccontextmanager
async def serving(broker: Broker, concurrency: int = 64, waiting: int = 0) -> AsyncIterator[FakeBus]:
    task = asyncio.create_task(serve(broker.bus(), "ipam", CALLS, concurrency=concurrency, waiting=waiting))
    await settle()
    try:
        yield broker.bus()
    finally:
        await end(task)


async def ask(bus: FakeBus, pool: str) -> Granted:
    request = GrowBlocks(NodeName("n1"), Incarnation(1), pool)
    return await bus.request(bus.subjects.request("ipam", "grow"), request, Granted)


@in_fake_time
async def test_rpc_server_responds_to_request() -> None:
    async with serving(Broker()) as bus:
        assert (await ask(bus, "default")).cidr == "10.0.0.0/26"


@pytest.mark.parametrize(
    ("pool", "code", "message"),
    [
        ("empty", ProblemCode.EXHAUSTED, "all granted"),
        ("away", ProblemCode.UNAVAILABLE, "etcd is unavailable: gone"),
        ("bug", ProblemCode.INTERNAL, "KeyError: 'a bug'"),
        ("large", ProblemCode.INVALID, "the response to 'grow' has 2,000,"),
    ],
)
def test_rpc_handler_exception_is_returned_with_matching_error_code(pool: str, code: ProblemCode, message: str) -> None:
    @in_fake_time
    async def run() -> None:
        async with serving(Broker()) as bus:
            with pytest.raises(Refused) as caught:
                await ask(bus, pool)
            assert caught.value.problem.code is code
            assert message in caught.value.problem.message
            assert (await ask(bus, "default")).cidr, "the next one is served"

    run()


@in_fake_time
async def test_overloaded_rpc_server_returns_busy_immediately_then_recovers() -> None:
    async with serving(Broker(), concurrency=2) as bus:
        outcomes = await asyncio.gather(*(ask(bus, "slow") for _ in range(5)), return_exceptions=True)
        refused = [outcome.problem for outcome in outcomes if isinstance(outcome, Refused)]
        assert refused == [BUSY] * 3
        assert (await ask(bus, "default")).cidr


@in_fake_time
async def test_rpc_request_burst_is_queued_only_until_caller_timeout() -> None:
    async with serving(Broker(), concurrency=2, waiting=100) as bus:
        outcomes = await asyncio.gather(*(ask(bus, "slow") for _ in range(40)), return_exceptions=True)
        assert sum(isinstance(each, Granted) for each in outcomes) == 8, "two a second, for callers that wait for 5"
        assert sum(isinstance(each, Unavailable) for each in outcomes) == 32
        gave_up = asyncio.get_running_loop().time()
        assert (await ask(bus, "default")).cidr
        assert asyncio.get_running_loop().time() - gave_up < 1.1, "what nobody waits for any more isn't carried out"


@in_fake_time
async def test_overloaded_rpc_server_keeps_serving_at_capacity() -> None:
    async with serving(Broker(), concurrency=2, waiting=1000) as bus:

        async def ask_again(number: int) -> float:
            await asyncio.sleep(number / 100)
            while True:
                try:
                    await ask(bus, "slow")
                    return asyncio.get_running_loop().time()
                except Unavailable:
                    await asyncio.sleep(0.1)

        answered = await asyncio.gather(*map(ask_again, range(100)))
        assert max(answered) < 60, "50 seconds of work"


@pytest.mark.parametrize("comes_first", [True, False])
def test_cancelled_queued_rpc_request_passes_its_turn_to_next_request(comes_first: bool) -> None:
    @in_fake_time
    async def run() -> None:
        turns = LifoSemaphore(1)
        await turns.acquire()
        first, second = (asyncio.create_task(turns.acquire()) for _ in range(2))
        await settle()
        acts: list[Callable[[], object]] = [turns.release, second.cancel]
        for act in acts if comes_first else reversed(acts):
            act()
        await settle()
        assert first.done()
        assert second.cancelled()
        turns.release()
        await turns.acquire()

    run()


@in_fake_time
async def test_malformed_rpc_request_error_names_field() -> None:
    async with serving(Broker()) as bus:
        with pytest.raises(Refused) as caught:
            await bus.request(bus.subjects.request("ipam", "grow") + ".a", Problem(ProblemCode.BUSY, "y"), Granted)
        assert caught.value.problem.code is ProblemCode.INVALID


@in_fake_time
async def test_rpc_request_reaches_one_replica_or_only_the_addressed_node() -> None:
    broker = Broker()
    heard: list[str] = []

    def calls(name: str) -> Calls:
        async def note(_: Empty) -> Empty:
            heard.append(name)
            return Empty()

        return {"call": (Empty, note)}

    tasks = [asyncio.create_task(serve(broker.bus(), "ipam", calls(name))) for name in ("a", "b")]
    tasks += [asyncio.create_task(serve_node(broker.bus(), NodeName(name), calls(name))) for name in ("n1", "n2")]
    await settle()
    bus = broker.bus()
    await bus.request(bus.subjects.request("ipam", "call"), Empty(), Empty)
    await bus.request(bus.subjects.node(NodeName("n2"), "call"), Empty(), Empty)
    assert heard == ["a", "n2"]
    await end(*tasks)
    with pytest.raises(Unavailable, match="ipam is unavailable: no running instance serves 'call'"):
        await bus.request(bus.subjects.request("ipam", "call"), Empty(), Empty)


@in_fake_time
async def test_nats_request_without_reply_subject_gets_no_response() -> None:
    broker = Broker()
    async with serving(broker) as bus:
        payload = msgspec.json.encode(GrowBlocks(NodeName("n1"), Incarnation(1)))
        await bus.publish(bus.subjects.request("ipam", "grow"), payload)
        await settle()
        assert len(broker.sent) == 1


def test_rpc_decode_error_includes_field_path() -> None:
    with pytest.raises(msgspec.DecodeError) as caught:
        msgspec.json.decode(b'{"name": "n1", "ipv4": 7}', type=RegisterNode)
    assert decode_problem(caught.value) == Problem(ProblemCode.INVALID, "Expected `str`, got `int`", "ipv4")


@pytest.mark.parametrize(("waited", "answered"), [(0.0, True), (1.5, True), (4.95, False), (30.0, False)])
def test_rpc_request_that_timed_out_in_queue_is_not_executed(
    monkeypatch: pytest.MonkeyPatch, waited: float, answered: bool
) -> None:
    monkeypatch.setattr(StallDetector, "max_delay", lambda _: waited)

    @in_fake_time
    async def run() -> None:
        async with serving(Broker()) as bus:
            if answered:
                assert (await ask(bus, "default")).cidr == "10.0.0.0/26"
            else:
                with pytest.raises(Unavailable, match="no answer"):
                    await ask(bus, "default")

    run()


@pytest.mark.parametrize(("headers", "seconds"), [(None, "inf"), ({}, "inf"), ({PATIENCE: "x"}, "inf")])
def test_missing_or_invalid_rpc_timeout_header_means_no_timeout(headers: dict[str, str] | None, seconds: str) -> None:
    assert patience_of(headers) == float(seconds)
    assert patience_of(with_patience(1.5)) == 1.5


@in_fake_time
async def test_etcd_write_is_skipped_after_rpc_caller_timeout() -> None:
    """It read in time and was held up before it wrote."""
    broker, etcd = Broker(), FakeEtcd()

    async def read_and_write(request: GrowBlocks) -> Empty:
        await etcd.get("policy")
        await asyncio.sleep(float(request.pool))
        await etcd.put(request.pool, b"allow")
        return Empty()

    task = asyncio.create_task(serve(broker.bus(), "ipam", {"write": (GrowBlocks, read_and_write)}))
    await settle()
    bus = broker.bus()
    subject = bus.subjects.request("ipam", "write")
    await bus.request(subject, GrowBlocks(NodeName("n1"), Incarnation(1), "1"), Empty, timeout=2)
    with pytest.raises(Unavailable, match="no answer"):
        await bus.request(subject, GrowBlocks(NodeName("n1"), Incarnation(1), "3"), Empty, timeout=2)
    await asyncio.sleep(5)
    assert etcd.keys() == ["1"]
    await end(task)


@in_fake_time
async def test_rpc_request_on_behalf_of_another_node_is_rejected() -> None:
    async with serving(Broker()) as bus:
        subject = bus.subjects.request("ipam", "grow")
        payload = msgspec.Raw(msgspec.json.encode(GrowBlocks(NodeName("b"), Incarnation(1), "default")))
        with pytest.raises(Refused, match="a may not send requests on behalf of 'b'") as refused:
            await bus.request(f"{subject}.a", payload, Granted)  # type: ignore[arg-type]
        assert refused.value.problem.code is ProblemCode.FORBIDDEN
        with pytest.raises(Refused, match=r"the (node|author) name must be"):
            await bus.request(subject, GrowBlocks(NodeName("b c"), Incarnation(1)), Granted)
