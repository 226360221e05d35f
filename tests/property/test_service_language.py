"""Tests that each randomly corrupted load-balancing object is either rejected, naming the field, or
can be stored and fits the BPF maps.
"""

import json
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

import msgspec
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.service_objects import PoolSpec, ServiceObject, ServiceSpec
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from tests.property.examples import examples
from tests.unit.model.balancing.texts import REFERENCE

WHOLE = [json.dumps(yaml.safe_load(text)) for text in REFERENCE]


def places(value: Any) -> Iterator[tuple[Any, Any]]:
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places(value[key])


ODD: tuple[Any, ...] = (None, "", True, -1, 1 << 16, 1.5, [], {}, "\ud800", "9" * 5000, "²", "None")
VALUES = st.one_of(
    st.sampled_from(ODD),
    st.sampled_from([parent[key] for text in WHOLE for parent, key in places(json.loads(text))]),
    st.integers(),
    st.text(max_size=8),
    st.ip_addresses().map(str),
)


def check(text: str) -> None:
    try:
        found = parse_objects(text, "web.yaml")
    except BadPolicy as error:
        assert str(error).encode().startswith(b"web.yaml")  # noqa: PT017
        return
    for each in found:
        assert msgspec.json.decode(msgspec.json.encode(each), type=ServiceObject) == each
        assert parse_objects(each.document) == [each]
        for backend in () if isinstance(each.spec, PoolSpec) else each.spec.backends:
            address = ip_address(backend.address)
            assert str(address) == backend.address
            assert not any((address.is_loopback, address.is_multicast, address.is_link_local, address.is_unspecified))
            assert (backend.port | backend.weight) >> 16 == 0
        for port in each.spec.ports if isinstance(each.spec, ServiceSpec) else ():
            assert (port.port | port.node_port | port.host_port) >> 16 == 0


def test_odd_value_in_any_service_field_is_accepted_or_cleanly_rejected() -> None:
    for body in map(json.loads, WHOLE):
        for parent, key in [*places(body)]:
            for value in (*ODD, parent[key]):
                parent[key] = value
                check(json.dumps(body))


@settings(max_examples=examples(150), deadline=None)
@given(st.sampled_from(WHOLE), st.lists(st.tuples(st.integers(0, 200), VALUES), min_size=1, max_size=3))
def test_multiple_corrupted_service_fields_are_accepted_or_cleanly_rejected(
    text: str, damages: list[tuple[int, Any]]
) -> None:
    body = json.loads(text)
    found = [*places(body)]
    for index, value in damages:
        parent, key = found[index % len(found)]
        parent[key] = value
    check(json.dumps(body))


@settings(max_examples=examples(100), deadline=None)
@given(st.sampled_from(REFERENCE), st.floats(0, 1), st.integers(0, 9), st.text(":-{}[]&*!'\"\n\0 a0é", max_size=4))
def test_service_manifest_with_typo_is_accepted_or_cleanly_rejected(
    text: str, share: float, length: int, slip: str
) -> None:
    at = int(share * len(text))
    check(text[:at] + slip + text[at + length :])
