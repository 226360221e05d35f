"""Serves typed requests on NATS: decodes them, limits their concurrency, and sends replies.

All components, including the agents, receive their requests through this module.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.payload import patience_of
from cilia.bus.rpc.decoding import RequestDecoder
from cilia.bus.rpc.decoding import decode_problem as decode_problem
from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message, NodeMessage, Problem, ProblemCode, Reply, SignedMessage
from cilia.contracts.permissions import is_inbox
from cilia.runtime.concurrency.deadline import use_deadline
from cilia.runtime.diagnostics.telemetry import TRACEPARENT, span, traceparent
from cilia.runtime.errors import Refused, TooLarge, Unavailable

log = logging.getLogger(__name__)

Handler = Callable[[Any], Awaitable[Any]]
Admit = Callable[[str, Msg], Awaitable[None]]
"""Checks a call's name and request before it is handled. May raise Unavailable."""
Calls = Mapping[str, tuple[type[Any], Handler]]
"""Entries from ``Call.handled_by``: name -> request type and handler, which may raise Refused."""

MIN_REMAINING_SECONDS: Final = 0.1
"""A request is dropped if less than this time remains until its caller's timeout."""
MAX_QUEUED: Final = 8192
"""Maximum number of queued requests, at about 3 KB each. It is large enough to absorb a burst."""
BUSY = Problem(ProblemCode.BUSY, "too many requests are in progress; try again")
_ERROR_NUMBERS: Final = {
    ProblemCode.INVALID: 400,
    ProblemCode.FORBIDDEN: 403,
    ProblemCode.NOT_FOUND: 404,
    ProblemCode.CONFLICT: 409,
    ProblemCode.BUSY: 429,
    ProblemCode.UNAVAILABLE: 503,
    ProblemCode.EXHAUSTED: 507,
}


# Records the calls that each connection serves, with their counters, for service discovery.


@dataclass(slots=True, eq=False)
class ServedCall:
    """One subscription to the requests of a call."""

    name: str
    subject: str
    queue: str
    requests: int = 0
    errors: int = 0
    last_error: str = ""
    processing_ns: int = 0

    def count(self, problem: Problem | None, processing_ns: int = 0) -> None:
        """Count a request that was answered."""
        self.requests += 1
        self.processing_ns += processing_ns
        if problem is not None:
            self.errors += 1
            self.last_error = problem.code.value


_served: "WeakKeyDictionary[Bus, set[ServedCall]]" = WeakKeyDictionary()


def served_calls(bus: Bus) -> set[ServedCall]:
    """Return the calls that a connection serves now. :mod:`~.calls` maintains the set."""
    return _served.setdefault(bus, set())


async def serve(
    bus: Bus,
    service: str,
    calls: Calls,
    *,
    concurrency: int = 64,
    waiting: int = MAX_QUEUED,
    pauses: StallDetector | None = None,
    admit: Admit | None = None,
) -> None:
    """Serve a component's calls, as one replica in its queue group, until cancelled.

    Up to ``concurrency`` requests run at once, and up to ``waiting`` more are queued until their
    callers time out. Further requests get the error ``busy``.

    Args:
        pauses: A stall detector that is already running. If None, this function runs one.
    """
    subjects = _calls_by_subject(bus, service, calls)
    await _serve(bus, subjects, queue=service, concurrency=concurrency, waiting=waiting, pauses=pauses, admit=admit)


async def serve_alone(
    bus: Bus, service: str, calls: Calls, *, concurrency: int = 64, pauses: StallDetector | None = None
) -> None:
    """Serve the calls that only a component's leader handles, until cancelled.

    There is no queue group, so that a previous leader that hangs cannot take requests away.
    """
    subjects = _calls_by_subject(bus, service, calls)
    await _serve(bus, subjects, queue="", concurrency=concurrency, pauses=pauses)


async def serve_node(bus: Bus, node: NodeName, calls: Calls, *, concurrency: int = 64) -> None:
    """Serve the calls to one node's agent until cancelled."""
    subjects = {bus.subjects.node(node, call): (call, *typed) for call, typed in calls.items()}
    await _serve(bus, subjects, queue="", concurrency=concurrency)


def subject_of_call(call: str, kind: type[Any]) -> str:
    """Return the end of the subject on which a call is served.

    A signed request ends with the caller's name, which NATS checks against the certificate.
    """
    return f"{call}.*" if issubclass(kind, SignedMessage) else call


def _calls_by_subject(bus: Bus, service: str, calls: Calls) -> dict[str, tuple[str, type[Any], Handler]]:
    return {
        bus.subjects.request(service, subject_of_call(call, kind)): (call, kind, answer)
        for call, (kind, answer) in calls.items()
    }


async def _serve(
    bus: Bus,
    subjects: Mapping[str, tuple[str, type[Any], Handler]],
    *,
    queue: str,
    concurrency: int,
    waiting: int = MAX_QUEUED,
    pauses: StallDetector | None = None,
    admit: Admit | None = None,
) -> None:
    accepted: set[asyncio.Task[None]] = set()
    turns = LifoSemaphore(concurrency)
    clock = asyncio.get_running_loop().time
    detector = pauses or StallDetector.of(bus, clock)
    async with asyncio.TaskGroup() as group:

        def start(call: ServedCall, decoder: RequestDecoder[Any], answer: Handler) -> Callable[[Msg], Awaitable[None]]:
            async def deliver(message: Msg) -> None:
                timeout_seconds = patience_of(message.headers) - detector.max_delay()
                if timeout_seconds <= MIN_REMAINING_SECONDS:
                    log.warning("dropped request %r: it timed out before it was received", call.name)
                    return
                if len(accepted) >= concurrency + waiting:
                    await _reply(bus, message, Reply(problem=BUSY), call)
                    return
                with use_deadline(clock() + timeout_seconds):
                    task = group.create_task(handle_in_turn(message, timeout_seconds - MIN_REMAINING_SECONDS))
                accepted.add(task)
                task.add_done_callback(accepted.discard)

            async def handle_in_turn(message: Msg, timeout_seconds: float) -> None:
                try:
                    async with asyncio.timeout(None if timeout_seconds == inf else timeout_seconds):
                        await turns.acquire()
                except TimeoutError:
                    log.debug("dropped request %r: it timed out in the queue", call.name)
                    return
                try:
                    await _handle(bus, message, call, decoder, answer, admit)
                finally:
                    turns.release()

            return deliver

        served, receivers = [], {}
        for subject, (name, kind, answer) in subjects.items():
            served.append(ServedCall(name, subject, queue))
            receivers[subject] = start(served[-1], RequestDecoder(kind), answer)
        if pauses is None:
            group.create_task(detector.run())
        served_calls(bus).update(served)
        try:
            await bus.serve(receivers, queue=queue)
        finally:
            served_calls(bus).difference_update(served)


class LifoSemaphore:
    """A semaphore for requests that wakes the newest waiter first (LIFO).

    The newest request has the most time left. In FIFO order, an overloaded component would respond
    to each request just after its caller has timed out and retried.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: dict[asyncio.Future[None], None] = {}

    async def acquire(self) -> None:
        """Wait for a free slot, and acquire it."""
        if self._free:
            self._free -= 1
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting[turn] = None
        try:
            await turn
        except asyncio.CancelledError:
            self._waiting.pop(turn, None)
            if not turn.cancelled():  # the slot was granted just before the cancellation
                self.release()
            raise

    def release(self) -> None:
        """Release a slot."""
        while self._waiting:
            turn, _ = self._waiting.popitem()
            if not turn.cancelled():
                turn.set_result(None)
                return
        self._free += 1


async def _handle(
    bus: Bus, message: Msg, call: ServedCall, decoder: RequestDecoder[Any], answer: Handler, admit: Admit | None
) -> None:
    began_ns, result, problem = time.monotonic_ns(), None, None
    ignored: tuple[str, ...] = ()
    with span(call.name, parent=(message.headers or {}).get(TRACEPARENT, "")):
        try:
            if admit:
                await admit(call.name, message)
            request, ignored = decoder.decode(message.data)
            if call.subject.endswith(".*"):
                check_caller(message.subject, request)
            result = await answer(request)
        except msgspec.DecodeError as error:
            problem = decode_problem(error)
        except Refused as refused:
            problem = refused.problem
        except Unavailable as error:
            problem = Problem(ProblemCode.UNAVAILABLE, str(error))
        except Exception as error:  # one bad request must not crash the replica
            log.exception("failed to handle request %s", call.name)
            problem = Problem(ProblemCode.INTERNAL, f"{type(error).__name__}: {error}")
        await _reply(bus, message, Reply(result, problem, ignored), call, time.monotonic_ns() - began_ns)


async def _reply(bus: Bus, message: Msg, reply: Reply[Any], call: ServedCall, processing_ns: int = 0) -> None:
    """Send a response. If it is too large, send an error, so that the caller need not wait."""
    payload, problem = msgspec.json.encode(reply), reply.problem
    try:
        bus.check_size(
            f"the response to {call.name!r}", payload, {TRACEPARENT: traceparent(), **_error_headers(problem)}
        )
    except TooLarge as error:
        problem = error.problem
        payload = msgspec.json.encode(Reply[Any](None, problem, reply.ignored))
    call.count(problem, processing_ns)
    if not is_inbox(message.reply):  # a caller could otherwise publish on any subject through this reply
        return
    try:
        await bus.publish(message.reply, payload, headers=_error_headers(problem))
    except Unavailable as error:
        log.warning("failed to send a response: %s", error)


def _error_headers(problem: Problem | None) -> dict[str, str]:
    """Return the headers by which NATS' service clients recognise an error (NATS ADR-32)."""
    if problem is None:
        return {}
    return {
        "Nats-Service-Error": problem.code.value,
        "Nats-Service-Error-Code": str(_ERROR_NUMBERS.get(problem.code, 500)),
    }


def check_caller(subject: str, request: Message) -> None:
    """Check that a request's signer is the name in its subject, which NATS has authorised.

    Raises:
        Refused: The request is made in another name.
    """
    caller = subject.rpartition(".")[2]
    if isinstance(request, SignedMessage) and request.signer != caller:
        text = f"{caller} may not send requests on behalf of {request.signer!r}"
        field = "node" if isinstance(request, NodeMessage) else "author"
        raise Refused(Problem(ProblemCode.FORBIDDEN, text, field, request.signer))
