"""Replies name a request's unknown fields, and other spellings of known fields are refused."""

import json

import msgspec
import pytest

from cilia.bus.client import is_set
from cilia.bus.rpc.decoding import RequestDecoder, normalize_name
from cilia.cli.commands.output import TerminalReporter
from cilia.client.session import Session
from cilia.contracts.catalog import all_calls
from cilia.contracts.ipam import Granted, GrowBlocks
from cilia.contracts.messages import Message, ProblemCode
from cilia.contracts.tables import Row
from cilia.runtime.errors import Refused
from services.agent.core.flows.observers import Observers
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.core.api.test_socket import ask, call, served
from tests.unit.agent.loops import running
from tests.unit.bus.test_calls import serving
from tests.unit.contracts.drawing import MESSAGES, sample_of


class Part(Message, frozen=True):
    dry_run: bool = False


class Pair(Row, frozen=True):
    part: Part
    count: int = 0


class Left(Message, frozen=True, tag=True):
    left: int = 0


class Right(Message, frozen=True, tag=True):
    right: int = 0


class Whole(Message, frozen=True):
    one: Part | None = None
    groups: tuple[tuple[Part, ...], ...] = ()
    named: dict[str, Part] = msgspec.field(default_factory=dict)
    row: Pair | None = None
    side: Left | Right | None = None
    raw: msgspec.Raw = msgspec.Raw(b"{}")


@pytest.mark.parametrize(
    ("payload", "ignored"),
    [
        (b' {"one": null, "named": {"dryRun": {}}, "raw": {"x": 1}}', ()),
        (b'\n{"x": {"y": 1e999}, "one":  {"z": null}}', ("one.z", "x")),
        (b'{"groups": [[{}, {"x": 1}], [{"x": 2, "y": 3}]]}', ("groups[*][*].x", "groups[*][*].y")),
        (b'{"named": {"a": {"x": 1}}}', ("named[*].x",)),
        (b'{"row": [{"x": 1}, 2, 3]}', ("row[0].x", "row[2]")),
        (b'{"row": [{}, 2, 3]}', ("row[2]",)),
        (b'{"side": {"type": "Right", "right": 1, "left": 1}}', ("side.left",)),
    ],
)
def test_decoder_names_unknown_fields_by_path(payload, ignored):
    assert RequestDecoder(Whole).decode(payload) == (msgspec.json.decode(payload, type=Whole), ignored)


@pytest.mark.parametrize("name", ["dryRun", "dry-run", "DryRun", "DRY_RUN", "dryrun", "dry_run "])
def test_decoder_refuses_another_spelling_even_beside_the_right_one(name):
    with pytest.raises(Refused, match="must be spelt 'dry_run'") as caught:
        RequestDecoder(Whole).decode(json.dumps({"one": {"dry_run": False, name: True}}).encode())
    assert caught.value.problem.field == f"one.{name}"


def test_decoder_refuses_malformed_and_excessive_requests_as_invalid():
    many = json.dumps(dict.fromkeys(range(10_000))).encode()
    for payload in (b"", b"7", b"[]", b'{"one": []}', b'{"one": 7', b'{"\xff": 1}', b'{"x":' + b"[" * 100_000, many):
        with pytest.raises(Refused) as caught:
            RequestDecoder(Whole).decode(payload)
        assert caught.value.problem.code is ProblemCode.INVALID


def objects_in(value, encoded):
    """Yield the JSON object of each message within a value."""
    if isinstance(value, Message):
        yield encoded
        pairs = [(getattr(value, name, None), each) for name, each in encoded.items()]
    elif isinstance(value, dict):
        pairs = zip(value.values(), encoded.values(), strict=True)
    else:
        pairs = zip(value, encoded, strict=True) if isinstance(value, tuple) else ()
    for pair in pairs:
        yield from objects_in(*pair)


def test_every_object_of_every_declared_request_is_checked_for_unknown_and_misspelt_fields():
    for kind in {each.request for each in all_calls()}:
        sample, decoder = sample_of(kind), RequestDecoder(kind)
        body = json.loads(msgspec.json.encode(sample))
        for each in list(objects_in(sample, body)):
            for name in list(each):
                each[name.upper()] = each.pop(name)
                with pytest.raises(Refused, match=f"must be spelt '{name}'"):
                    decoder.decode(json.dumps(body).encode())
                each[name] = each.pop(name.upper())
            each["novelty"] = 1
            request, ignored = decoder.decode(json.dumps(body).encode())
            assert (request, len(ignored)) == (sample, 1)
            del each["novelty"]


def test_request_without_unknown_fields_is_not_searched_whatever_its_encoding(monkeypatch):
    monkeypatch.delattr("cilia.bus.rpc.decoding._find_unknown")
    for kind in {each.request for each in all_calls()}:
        assert RequestDecoder(kind).decode(msgspec.json.encode(sample_of(kind)) + b" ")[1] == ()


def test_no_message_has_two_spellings_of_a_field_because_older_servers_would_refuse_the_new_one():
    for kind in MESSAGES:
        assert len({*map(normalize_name, kind.__struct_fields__)}) == len(kind.__struct_fields__), kind


def test_nested_field_counts_as_set_only_if_it_differs_from_its_default():
    request = Whole(Part(), ((Part(), Part(True)),), {"a": Part(True)}, Pair(Part(), 1))
    assert all(is_set(request, path) for path in ("one", "groups[*][*].dry_run", "named[*].dry_run", "row[1]"))
    assert not any(is_set(request, path) for path in ("one.dry_run", "row[0].dry_run", "side", "side.x", "x", ""))


class NewerGrow(GrowBlocks, frozen=True):
    colour: str = ""
    size: int = 0


@in_fake_time
async def test_newer_client_is_served_and_warns_once_about_each_field_that_it_set(capsys):
    async with serving(broker := Broker()) as bus:
        session = Session(bus, "test", reporter=TerminalReporter())
        assert (await session.request("ipam", "grow", NewerGrow("n1", 1, colour="red"), Granted)).cidr
        with pytest.raises(Refused, match="all granted"):
            await session.request("ipam", "grow", NewerGrow("n1", 1, "empty", colour="red"), Granted)
    assert json.loads(broker.sent[-1].data)["ignored"] == ["colour", "size"]
    (warning,) = capsys.readouterr().err.splitlines()
    assert "ipam ignored the field 'colour' of the request 'grow'" in warning


async def test_agent_socket_names_unknown_fields_and_refuses_other_spellings(tmp_path):
    unknown = b'{"call": "echo", "x": 1, "arguments": {"name": "a", "y": 2}}'
    misspelt = call("echo", Name="a"), call("monitor", Kinds=[]), b'{"call": "echo", "Arguments": {}}'
    async with served(tmp_path) as path:
        first, *refused = await ask(path, unknown, *misspelt)
    assert (first["ok"]["name"], first["ignored"]) == ("a", ["x", "arguments.y"])
    assert [each["problem"]["field"] for each in refused] == ["Name", "Kinds", "Arguments"]


@in_fake_time
async def test_agent_logs_unknown_observe_fields_once_and_starts_no_misspelt_stream(caplog):
    bus = Broker().bus()
    observers = Observers(bus, "n1", lambda: (0, 0), lambda: 0.0)
    async with running(observers.run):
        await settle()
        for payload, streams in ((b'{"recordsSeconds": 1}', 0), (b'{"colour": 1}', 1)):
            for _ in range(2):
                await bus.publish(bus.subjects.observe(), payload)
            assert len(observers.streams()) == streams
    assert (caplog.text.count("must be spelt"), caplog.text.count("colour")) == (1, 1)
