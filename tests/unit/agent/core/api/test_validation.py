"""Tests that invalid requests to create an endpoint are rejected, naming the field and value."""

from typing import Any

import pytest

from services.agent.base.errors import BadField
from services.agent.core.api.validation import check_endpoint
from tests.unit.agent.core.endpoint.node import request


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"name": "a"},
        {"name": "web-0.shop"},
        {"name": "a" * 253},
        {"namespace": "a" * 63},
        {"interface": "a" * 15},
        {"interface": "net.100"},
        {"named_ports": (("http", "tcp", 80), ("dns", "UDP", 53), ("sig", "sctp", 65_535))},
        {"timeout_seconds": 0.1},
        {"attachment": "cilia/4f2a/eth0"},
    ],
)
def test_valid_endpoint_request_is_accepted(fields: dict[str, Any]) -> None:
    check_endpoint(request(**fields))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("name", ""),
        ("name", "Web"),
        ("attachment", "default/web"),
        ("name", "-web"),
        ("name", "web-"),
        ("name", "a/b"),
        ("name", "a" * 254),
        ("namespace", ""),
        ("namespace", "a.b"),
        ("namespace", "a" * 64),
        ("namespace", "shop\n"),
        ("netns", ""),
        ("interface", ""),
        ("interface", "a" * 16),
        ("interface", "a b"),
        ("interface", "a/b"),
        ("interface", "a:b"),
        ("interface", "."),
        ("interface", ".."),
        ("interface", "lo"),
        ("ingress_rate", 100),
        ("egress_rate", -1),
        ("timeout_seconds", 0),
        ("timeout_seconds", -1.5),
    ],
)
def test_invalid_endpoint_request_error_names_field_and_value(field: str, value: Any) -> None:
    with pytest.raises(BadField) as caught:
        check_endpoint(request(**{field: value}))
    assert (caught.value.field, caught.value.value) == (field, str(value))
    assert str(caught.value).startswith(field)


@pytest.mark.parametrize(
    ("port", "said"),
    [
        (("http", "HTTP", 80), "http: HTTP"),
        (("ping", "ICMP", 8), "ping: ICMP"),
        (("http", "TCP", 0), "http: 0"),
        (("http", "TCP", 65_536), "http: 65536"),
        (("dns", "udp", 54), "dns: 54"),
        (("a;b", "TCP", 80), "a;b"),
        (("80", "TCP", 80), "80"),
        (("", "TCP", 80), ""),
    ],
)
def test_invalid_named_port_error_includes_port_name(port: tuple[str, str, int], said: str) -> None:
    with pytest.raises(BadField) as caught:
        check_endpoint(request(named_ports=(("dns", "UDP", 53), port)))
    assert (caught.value.field, caught.value.value) == ("named_ports", said)
