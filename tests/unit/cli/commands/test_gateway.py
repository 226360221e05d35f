"""Tests the pure parts of ``cilia gateway``."""

import pytest

from cilia.cli.commands.grammar import reorder_arguments
from cilia.client.gateways.urls import decide_url, read_url
from cilia.contracts.gateway_routes import Filters, HeaderChanges, Match, PathChange
from cilia.contracts.gateways import GatewayListener, ListenerProtocol
from cilia.contracts.http_requests import HttpRequest
from cilia.migration.gateways import describe_gateway_differences
from cilia.model.gateway.matching.forwarding import apply_filters, change_path, with_forwarded_headers
from cilia.runtime.errors import BadInput
from tests.unit.model.policy.engine.test_engine import DB_ONLY, policy
from tests.unit.model.policy.engine.test_gateways import CCNP, INGRESS

PORT = "toPorts: [{ports: [{port: '80'}]}]"
WEB = "toEndpoints: [{matchLabels: {app: web}}]"


@pytest.mark.parametrize("text", ["ftp://a", "tcp://a", "http://", "a:0", "a:99999", "http://[x", "u@a", "udp://a:1/x"])
def test_invalid_url_is_refused_by_name(text):
    with pytest.raises(BadInput, match="URL"):
        read_url(text)


def test_host_header_replaces_the_host_but_not_the_server_name():
    url = read_url("https://A.test/x?y=1#z", headers=(("Host", "b.test:443"),))
    assert (url.port, url.host, url.request.server_name, url.request.path) == (443, "b.test", "a.test", "/x?y=1")
    assert not read_url("https://[2001:db8::1]").request.server_name


@pytest.mark.parametrize(
    ("scheme", "protocol"), [("http", "HTTPS"), ("https", "HTTP"), ("tcp", "TLS"), ("tls", "HTTPS")]
)
def test_scheme_must_fit_the_listener(scheme, protocol):
    parts = {"a": GatewayListener("Gateway/x/a", "a", 1, ListenerProtocol(protocol))}
    assert f"expects {protocol.lower()}://" in decide_url(parts, read_url(f"{scheme}://a.test:1")).reason


@pytest.mark.parametrize(
    ("path", "prefix", "new", "expected"),
    [("/a/b?q", "/a/", "/x/", "/x/b?q"), ("/a", "/a", "/", "/"), ("/a/b", "/a", "", "/b"), ("/b", "/", "/x", "/x/b")],
)
def test_prefix_rewrite_replaces_whole_segments(path, prefix, new, expected):
    assert change_path(path, PathChange(new, is_prefix=True), Match(prefix)) == expected


def test_backend_gets_the_changed_headers_and_no_forged_forwarded_header():
    request = HttpRequest("GET", "/", "a.test", (("X-Forwarded-Proto", "https"), ("A", "1"), ("B", "1")))
    filters = Filters(HeaderChanges(set=(("a", "2"), ("Host", "b.test")))), Filters(HeaderChanges(remove=("B",)))
    sent = apply_filters(with_forwarded_headers(request, "http", 0), Match(), filters)
    assert sent.host == "b.test"
    assert sorted(sent.headers) == [("a", "2"), ("x-forwarded-host", "a.test"), ("x-forwarded-proto", "http")]


def test_the_word_gateway_is_still_a_kind_and_a_pod():
    assert reorder_arguments(["get", "gateway", "a"]).words == ["get", "gateway", "a"]
    assert reorder_arguments(["explain", "gateway", "db", "80"]).words == ["policy", "explain", "gateway", "db", "80"]


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (f"{DB_ONLY}, ingress: [{{fromEntities: [ingress], {PORT}}}]", []),
        (f"{DB_ONLY}, egress: [{{toEntities: [cluster]}}]", []),
        (f"{DB_ONLY}, egress: [{{toEntities: [world]}}, {{{WEB}, {PORT.replace('80', '53')}}}]", []),
        (f"endpointSelector: {INGRESS}, ingress: [{{fromCIDR: [10.0.0.0/8]}}], egress: [{{{WEB}}}]", []),
        (f"endpointSelector: {INGRESS}, ingress: [{{{PORT}}}]", ["of its listeners"]),
        (f"{DB_ONLY}, egress: [{{{WEB}}}]", []),
        (f"{DB_ONLY}, egress: [{{toEntities: [ingress]}}]", ["can use all routes"]),
        (f"{DB_ONLY}, egress: [{{toEndpoints: [{{}}], {PORT}}}]", []),
        (f"{DB_ONLY}, egress: [{{toEntities: [all]}}], egressDeny: [{{{WEB}}}]", []),
        (f"{DB_ONLY}, ingress: [{{fromEndpoints: [{{}}]}}]", ["can also allow the gateway x/cilium-ingress"]),
        (f"{DB_ONLY}, ingressDeny: [{{fromEndpoints: [{{}}]}}]", ["can also deny"]),
    ],
)
def test_migration_names_the_rules_that_treat_gateways_differently(spec, expected):
    parsed = policy(spec, kind=CCNP).policy
    found = describe_gateway_differences(parsed, ["x/cilium-ingress"])
    assert all(part in text for part, text in zip(expected, found, strict=True))
    assert not describe_gateway_differences(parsed, [])
