"""An in-process fake cluster for CLI tests, with scripted responses, tables and a fake clock."""

import asyncio
import io
import signal
import sys
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import cache
from importlib import import_module
from pkgutil import walk_packages
from types import ModuleType
from typing import Any

import msgspec
import pytest

from cilia.bus import Bus
from cilia.bus.client import BusCounters
from cilia.bus.refusals import Refusals
from cilia.cli import commands
from cilia.cli.commands.cli import main
from cilia.cli.commands.output import TerminalReporter
from cilia.client.session import Session
from cilia.contracts.calls import Call
from cilia.contracts.flow_events import ObserveFlows
from cilia.contracts.identity_service import LocatePods, PodsLocated
from cilia.contracts.ids import Revision
from cilia.contracts.messages import Empty, Message, Problem, ProblemCode, Reply
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import ENDPOINTS, Table
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from services.identity.endpoints import EndpointIndex
from services.identity.requests import search_endpoints
from tests.fakes.clock import FakeTimeLoop
from tests.unit.cli.commands.results import check_result

Answer = Message | Exception | Callable[[Any], Any]
UNAVAILABLE = Unavailable("somebody", "no answer within 5 s")
REFUSED = Refused(Problem(ProblemCode.INVALID, "it makes no sense", "text", "odd"))


@dataclass(frozen=True)
class Run:
    """Outcome of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        """The result as a program reads it."""
        return msgspec.json.decode(self.out)

    @property
    def table(self) -> list[list[str]]:
        """The result as cells; columns are two spaces apart."""
        return [[cell.strip() for cell in line.split("  ") if cell.strip()] for line in self.out.splitlines()]


def run_command(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, *words: str, text: str = ""
) -> Run:
    """Run a command in this process, with a text on its standard input."""
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    capsys.readouterr()
    try:
        code = main(words)
    except SystemExit as exit_:
        code = int(exit_.code or 0)
    printed = capsys.readouterr()
    check_result(words, printed.out)
    return Run(code, printed.out, printed.err)


@cache
def _modules_with_open_session() -> list[ModuleType]:
    modules = (import_module(each.name) for each in walk_packages(commands.__path__, "cilia.cli.commands."))
    return [module for module in modules if hasattr(module, "open_session")]


def replace_open_session(monkeypatch: pytest.MonkeyPatch, fake: Callable[..., Any]) -> None:
    """Replace ``open_session`` in all commands.

    They are imported first, because a module that is loaded during the test would keep the fake.
    """
    for module in _modules_with_open_session():
        monkeypatch.setattr(module, "open_session", fake)


@dataclass(frozen=True)
class Request:
    """A request that a command has made; its message has been encoded and decoded."""

    subject: str
    message: Any
    timeout: float


class _Delivered:
    """A message as a subscription gets it."""

    def __init__(self, subject: str, data: bytes) -> None:
        self.subject, self.data = subject, data


class FakeBus:
    """Answers requests in JSON, as a bus with services behind it would."""

    def __init__(self, cluster: "FakeCluster") -> None:
        self.subjects = Subjects(cluster.name)
        self.counters = BusCounters()
        self.refusals = Refusals()
        self._cluster = cluster
        self._listeners: list[tuple[str, Callable[[Any], Any]]] = []

    call, call_node, read_reply = Bus.call, Bus.call_node, Bus.read_reply

    async def request(self, subject: str, message: Message, reply_type: type[Any], *, timeout: float) -> Any:
        service, call = subject.split(".")[-2:]
        short = subject.removeprefix(f"cilia.v1.{self._cluster.name}.")
        request = msgspec.json.decode(msgspec.json.encode(message), type=type(message))
        self._cluster.requests.append(Request(short, request, timeout))
        answer = self._cluster.answers.get(short)
        if isinstance(answer, list):
            answer = answer.pop(0) if len(answer) > 1 else answer[0]
        if callable(answer):
            answer = answer(request)
        await asyncio.sleep(self._cluster.latency_seconds)
        if answer is None:
            raise NoResponders(service, call)
        if isinstance(answer, Exception):
            raise answer
        return msgspec.json.decode(msgspec.json.encode(answer), type=reply_type)

    async def subscribe(self, subject: str, deliver: Callable[[Any], Any]) -> None:
        self._listeners.append((subject, deliver))

    async def unsubscribe(self, subscription: None) -> None:
        """Do nothing: all was delivered at once."""

    @property
    def connected(self) -> bool:
        return self._cluster.connected

    def on_reconnect(self, listener: Callable[[], None]) -> None:
        """Note nothing: it never comes back."""

    async def flush(self, timeout: float = 0.0) -> None:
        for subject, deliver in self._listeners:
            for heard, messages in self._cluster.published.items():
                for message in messages if f"{subject}.".startswith(f"{heard}.") else ():
                    sender = getattr(message, "node", "")
                    await deliver(_Delivered(subject.replace("*", sender), msgspec.json.encode(message)))

    def new_inbox(self) -> str:
        return f"_INBOX.{len(self._listeners)}"

    async def _answer_fanout(self, subject: str, reply: str) -> None:
        try:
            data = msgspec.json.encode(Reply(ok=await self.request(subject, Empty(), dict, timeout=0)))
        except NoResponders:
            data = b""
        _, deliver = self._listeners[int(reply.rpartition(".")[2])]
        await deliver(_Delivered(reply, data))

    async def publish(self, subject: str, payload: bytes, *, reply: str = "", **_: object) -> None:
        if reply:
            await self._answer_fanout(subject, reply)
            return
        assert subject == self.subjects.observe()
        self._cluster.observed.append(msgspec.json.decode(payload, type=ObserveFlows))


class FakeSession(Session):
    """A session whose tables are dictionaries."""

    def __init__(self, bus: Bus, cluster: "FakeCluster") -> None:
        super().__init__(bus, cluster.name, "ann", reporter=TerminalReporter())
        self._tables = cluster.tables

    async def read(
        self, table: Table[Any, Any], timeout: float = 0.0, *, shards: Collection[str] = ()
    ) -> dict[Any, Any]:
        rows = self._tables.get(table.name, {})
        if isinstance(rows, Exception):
            raise rows
        return {key: row for key, row in rows.items() if not shards or table.shard(key) in shards}

    async def _locate_pods(self, request: LocatePods) -> PodsLocated | None:
        index = EndpointIndex()
        for row in (await self.read(ENDPOINTS)).values():
            index.put(row, Revision(1))
        if request.search:
            return run_sync(search_endpoints(index, request.search))
        return PodsLocated(tuple(index.by_addresses(request.addresses)))

    async def call_replicas(self, call: Call[Any, Any], message: Message, **_: Any) -> list[Any]:
        subject = self.bus.subjects.request(call.component, call.name)
        return [*await self.bus.request(subject, message, tuple[call.reply, ...], timeout=0)]  # type: ignore[valid-type]


@dataclass
class FakeCluster:
    """Everything that a test orders, and what commands asked for.

    Attributes:
        answers: Subject without its prefix, such as ``request.policy.apply`` -> answer, error,
            function of the request, or a list of them: one a request, the last again and again.
        tables: Name -> rows, or the error of reading it.
        published: Subject, or its beginning -> messages that whoever listens gets.
        observed: Announcements of interest in flows.
        latency_seconds: Time that each answer takes.
    """

    capsys: pytest.CaptureFixture[str]
    monkeypatch: pytest.MonkeyPatch
    name: str = "shop"
    answers: dict[str, Any] = field(default_factory=dict)
    tables: dict[str, Mapping[Any, Any] | Exception] = field(default_factory=dict)
    published: dict[str, list[Message]] = field(default_factory=dict)
    observed: list[ObserveFlows] = field(default_factory=list)
    latency_seconds: float = 0.0
    requests: list[Request] = field(default_factory=list)
    sessions: int = 0
    connected: bool = True

    def __post_init__(self) -> None:
        replace_open_session(self.monkeypatch, self._open)
        self.monkeypatch.setattr("asyncio.events.new_event_loop", FakeTimeLoop)
        self.monkeypatch.delenv("CILIA_CLUSTER", raising=False)

    @asynccontextmanager
    async def _open(self, _: object) -> AsyncIterator[Session]:
        self.sessions += 1
        yield FakeSession(FakeBus(self), self)  # type: ignore[arg-type]

    def run(self, *words: str, text: str = "") -> Run:
        """Run a command with a text on its standard input."""
        return run_command(self.capsys, self.monkeypatch, *words, text=text)

    def messages(self, subject: str) -> list[Any]:
        """Return the messages of the requests on a subject, in their order."""
        return [request.message for request in self.requests if request.subject == subject]
