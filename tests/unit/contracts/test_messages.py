"""Tests the JSON encoding and version compatibility of every component's messages."""

from enum import StrEnum
from typing import Any, get_origin, get_type_hints

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec import Struct
from msgspec.structs import fields

from cilia.contracts.announcement_objects import AdvertisementType
from cilia.contracts.host_policy import HostState
from cilia.contracts.ipam import Granted
from cilia.contracts.messages import Problem, ProblemCode, Reply
from cilia.contracts.services import ServiceType
from tests.property.examples import examples
from tests.unit.contracts.drawing import MESSAGES, enum_in, fields_where, for_each, is_required, sample_of, structs_of

every_message = for_each(MESSAGES)
CHOICES = [
    (kind, name, choice)
    for kind in MESSAGES
    for name, hint in get_type_hints(kind).items()
    if (choice := enum_in(hint)) is not None
]
every_choice = for_each(CHOICES)


def fields_of(message: Struct) -> dict[str, Any]:
    """Return a message's JSON object with all of its fields, those with defaults included."""
    named = {name: getattr(message, name) for name in message.__struct_fields__}
    return dict(msgspec.json.decode(msgspec.json.encode(named)))


def decode(kind: type[Struct], body: object) -> Struct:
    return msgspec.json.decode(msgspec.json.encode(body), type=kind)


def test_message_type_discovery_covers_every_component() -> None:
    assert len(MESSAGES) > 60
    assert {kind.__module__.rpartition(".")[2] for kind in MESSAGES} >= {
        "agent",
        "drift",
        "explanations",
        "flow_events",
        "flows",
        "history",
        "identity_service",
        "ipam",
        "policies",
        "realisation",
    }


@settings(max_examples=examples(150), suppress_health_check=list(HealthCheck), deadline=None)
@given(message=st.one_of(*map(structs_of, MESSAGES)))
def test_random_message_round_trips_through_json(message: Struct) -> None:
    assert msgspec.json.decode(msgspec.json.encode(message), type=type(message)) == message


@every_message
def test_sample_of_each_message_type_round_trips_through_json(kind: type[Struct]) -> None:
    assert msgspec.json.decode(msgspec.json.encode(sample_of(kind)), type=kind) == sample_of(kind)


@every_message
def test_unknown_message_fields_are_ignored(kind: type[Struct]) -> None:
    message = sample_of(kind)
    assert decode(kind, {**fields_of(message), "added_in_a_later_version": [1, {"a": None}]}) == message


@every_message
def test_omitted_message_fields_take_defaults(kind: type[Struct]) -> None:
    message = sample_of(kind)
    required = set(fields_where(kind, is_required))
    body = {name: value for name, value in fields_of(message).items() if name in required}
    found = decode(kind, body)
    for field in fields(kind):
        if field.name in required:
            assert getattr(found, field.name) == getattr(message, field.name)
        elif field.default is not msgspec.NODEFAULT:
            assert getattr(found, field.name) == field.default
        else:
            assert getattr(found, field.name) == field.default_factory()


@every_message
def test_message_decoding_error_names_missing_required_field(kind: type[Struct]) -> None:
    body = fields_of(sample_of(kind))
    for name in fields_where(kind, is_required):
        with pytest.raises(msgspec.ValidationError, match=f"missing required field `{name}`"):
            decode(kind, {key: value for key, value in body.items() if key != name})


@every_message
def test_message_decoding_error_names_field_with_wrong_type(kind: type[Struct]) -> None:
    body = fields_of(sample_of(kind))
    for name in kind.__struct_fields__:
        if name == "arguments":  # a Call's are decoded by whoever serves it
            continue
        with pytest.raises(msgspec.ValidationError, match=rf"at `\$\.{name}"):
            decode(kind, {**body, name: [[[None]]]})


@every_message
def test_rpc_messages_are_immutable(kind: type[Struct]) -> None:
    message = sample_of(kind)
    for name in kind.__struct_fields__:
        with pytest.raises(AttributeError):
            setattr(message, name, None)


def test_message_type_discovery_finds_enum_fields() -> None:
    assert {f"{kind.__name__}.{name}" for kind, name, _ in CHOICES} >= {
        "Problem.code",
        "Flow.kind",
        "Flow.verdict",
        "Flow.direction",
        "AgentStatus.state",
        "LocalEndpoint.state",
        "PolicyChange.action",
        "Side.direction",
        "Side.because",
        "Mismatch.criterion",
        "Mismatch.kind",
        "DistinctFlow.verdict",
        "RecordedFlow.verdict",
        "ListFlows.verdict",
    }


@every_choice
def test_unknown_enum_value_error_names_value_and_field(kind: type[Struct], name: str, choice: type[StrEnum]) -> None:
    is_many = get_origin(get_type_hints(kind)[name]) is tuple
    body = {**fields_of(sample_of(kind)), name: ["perhaps"] if is_many else "perhaps"}
    with pytest.raises(msgspec.ValidationError, match=rf"Invalid enum value 'perhaps' - at `\$\.{name}"):
        decode(kind, body)


@every_choice
def test_enum_is_encoded_as_its_string_value(kind: type[Struct], name: str, choice: type[StrEnum]) -> None:
    body = fields_of(sample_of(kind))
    is_many = get_origin(get_type_hints(kind)[name]) is tuple
    for each in choice:
        assert each.value == each.value.lower() or choice in (ServiceType, AdvertisementType, HostState)  # Kubernetes'
        found = getattr(decode(kind, {**body, name: [each.value] if is_many else each.value}), name)
        assert (found[0] if is_many else found) is each


def test_rpc_reply_encodes_either_result_or_error() -> None:
    assert msgspec.json.encode(Reply(ok=Granted("10.0.0.0/26", revision=7))) == (  # type: ignore[arg-type]
        b'{"ok":{"cidr":"10.0.0.0/26","revision":7}}'
    )
    refused = msgspec.json.encode(Reply(problem=Problem(ProblemCode.NOT_FOUND, "no such lease", "lease", "7")))
    assert refused == b'{"problem":{"code":"not_found","message":"no such lease","field":"lease","value":"7"}}'
    answer = msgspec.json.decode(refused, type=Reply[Granted])
    assert answer.ok is None
    assert answer.problem == Problem(ProblemCode.NOT_FOUND, "no such lease", "lease", "7")


@pytest.mark.parametrize("code", ProblemCode)
def test_rpc_error_code_formats_as_its_wire_value(code: ProblemCode) -> None:
    assert f"{code}: because" == f"{code.value}: because"
    assert msgspec.json.encode(Problem(code, "m")).startswith(b'{"code":"%s"' % code.value.encode())


def test_rpc_reply_decoding_error_gives_path_of_field_with_wrong_type() -> None:
    with pytest.raises(msgspec.ValidationError, match=r"at `\$\.ok\.revision`"):
        msgspec.json.decode(b'{"ok":{"cidr":"10.0.0.0/26","revision":"seven"}}', type=Reply[Granted])
    with pytest.raises(msgspec.ValidationError, match=r"Invalid enum value 'odd' - at `\$\.problem\.code`"):
        msgspec.json.decode(b'{"problem":{"code":"odd","message":""}}', type=Reply[Granted])
