"""Tests the validation of gateway objects, and which objects in files are Cilia's."""

import json

import pytest

from cilia.contracts.gateway_routes import Cors, HeaderChanges, NamedMatch, PathChange, Retry
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.model.gateway.world import (
    HTTP,
    TO_APP,
    World,
    authority,
    gateway,
    ingress,
    make,
    route,
    service,
    tls_policy,
)

REDIRECT = "{type: RequestRedirect, requestRedirect: {}}"
STRIP = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}"
HEADERS = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {%s}}]"


@pytest.fixture
def validate(capsys, monkeypatch):
    run = FakeCluster(capsys, monkeypatch).run
    return lambda *objects, options=(): run(
        "validate", "-f", "-", *options, text=json.dumps({"kind": "List", "items": objects})
    )


@pytest.mark.parametrize(
    ("found", "message"),
    [
        (route("backendRef: []"), "backendRef: unknown field; did you mean backendRefs?"),
        (route("backendRefs: [{name: app}]"), "backendRefs[0].port: is required"),
        (route("matches: [{path: {value: /a//b}}]"), "path.value: '/a//b': must not contain //"),
        (route("matches: [{path: {value: a}}]"), "'a': must be a percent-encoded path"),
        (route(f"filters: [{REDIRECT}], {TO_APP}"), "backendRefs: cannot be combined"),
        (route(f"filters: [{REDIRECT}, {STRIP}]"), "urlRewrite: cannot be combined"),
        (route(f"filters: [{STRIP}, {STRIP}]"), "filters[1].type: 'URLRewrite': is a duplicate"),
        (route(f"filters: [{STRIP}], matches: [{{path: {{type: Exact}}}}]"), "exactly one PathPrefix"),
        (route("filters: [{type: CORS, urlRewrite: {}}]"), "urlRewrite: is not allowed with type: CORS"),
        (route("filters: [{type: CORS, cors: {allowMethods: ['*', GET]}}]"), "allowMethods: cannot have *"),
        (route("timeouts: {request: 1s, backendRequest: 2s}"), "'2s': must not be longer"),
        (route(more="hostnames: [A.test]"), "hostnames[0]: 'A.test': must be a host name"),
        (route("matches: [{method: {}}]", kind="GRPCRoute"), "needs service or method"),
        (route(kind="TLSRoute", more="hostnames: [10.0.0.1]"), "not an IP address"),
        (gateway(f"{HTTP}, {HTTP}"), "listeners[1].name: 'http': is a duplicate"),
        (gateway("{name: a, port: 1, protocol: TCP, hostname: a.test}"), "is not allowed with protocol: TCP"),
        (gateway("{name: a, port: 1, protocol: HTTPS, tls: {mode: Passthrough}}"), "must be one of Terminate"),
        (gateway(more="addresses: [{value: 1.2.3}]"), "'1.2.3': must be an IPv4 or IPv6 address"),
        (tls_policy("p", more="wellKnownCACertificates: System"), "needs either caCertificateRefs or"),
        (make("CiliumGatewayClassConfig", "c", "service: {loadBalancerSourceRanges: [x]}"), "SourceRanges[0]"),
        (ingress(path="a"), "path: 'a': must start with /"),
    ],
)
def test_invalid_object_is_rejected_from_a_file_and_reported_from_kubernetes(found, message):
    with pytest.raises(BadPolicy) as caught:
        parse_objects(json.dumps(found))
    assert message in str(caught.value)
    (stored,) = parse_objects(json.dumps(found), is_imported=True)
    assert message in " ".join(stored.spec.describe_ineffective())
    assert parse_objects(stored.document, is_imported=True) == [stored]


@pytest.mark.parametrize(
    "rule",
    [
        "filters: [{type: ExtensionRef, extensionRef: {group: a, kind: Auth, name: a}}]",
        "filters: [{type: ExternalAuth, externalAuth: {}}]",
        HEADERS % "remove: [':path']",
        HEADERS % "add: [{name: Host, value: a}]",
        HEADERS % r'set: [{name: a, value: "a\r\nb: c"}]',
    ],
)
def test_unsupported_rule_is_a_warning_and_answers_500_instead_of_falling_through(validate, rule):
    found = route(f"matches: [{{path: {{value: /admin}}}}], {TO_APP}, {rule}", TO_APP)
    run, world = validate(found), World(gateway(), found)
    assert run.code == 0
    assert "a rule is not served: spec.rules[0].filters[0]" in run.err
    assert (world.ask("/admin"), world.ask(), world.problems()) == (500, "default/app", {"UnsupportedValue"})


def test_filters_timeouts_and_retries_reach_the_row():
    filters = f"""{STRIP}, {{type: CORS, cors: {{allowOrigins: ['https://*.test']}}}},
        {{type: ResponseHeaderModifier, responseHeaderModifier: {{set: [{{name: A, value: '%b%'}}]}}}},
        {{type: RequestMirror, requestMirror: {{backendRef: {{name: app, port: 80}}, fraction: {{numerator: 5}}}}}}"""
    rule = f"filters: [{filters}], timeouts: {{request: 1m5ms}}, retry: {{codes: [503], backoff: 1s}}"
    row = World(gateway(), route(rule)).decide().rule
    assert (row.timeout_ms, row.retry, row.filters.mirrors[0].per_million) == (60_005, Retry(1, (503,), 1000), 50_000)
    assert (row.filters.path, row.filters.cors) == (PathChange("/", True), Cors(("https://*.test",)))
    assert row.filters.response_headers == HeaderChanges(set=(("A", "%b%"),))


def test_first_header_match_counts_if_names_differ_only_in_case():
    (found,) = parse_objects(json.dumps(route("matches: [{headers: [{name: A, value: x}, {name: a, value: z}]}]")))
    assert found.spec.rules[0].row.matches[0].headers == (NamedMatch("a", "x"),)


def test_tls_route_needs_host_names_only_after_v1alpha2(validate):
    found = route(kind="TLSRoute")
    assert [validate(found | each).code for each in ({}, {"apiVersion": found["apiVersion"] + "alpha2"})] == [2, 0]


@pytest.mark.parametrize(
    "found",
    [
        make("ConfigMap", "settings") | {"data": {"a": "b"}},
        make("Namespace", "shop", labels={"a": "b"}),
        make("Ingress", "i", "ingressClassName: nginx"),
        make("Ingress", "i") | {"apiVersion": "extensions/v1beta1"},
        make("Gateway", "g", "servers: []") | {"apiVersion": "networking.istio.io/v1"},
        {"kind": "MCPRoute"},
    ],
)
def test_object_of_other_software_is_skipped_unless_strict(validate, found):
    run = validate(found, service())
    assert (run.code, run.out, "was skipped" in run.err) == (0, "valid     Service/default/app\n", True)
    assert validate(found).code == validate(found, service(), options=["--strict"]).code == 2


def test_misspelt_route_kind_is_an_error(validate):
    run = validate(route() | {"kind": "HttpRoute"}, service(), gateway())
    assert (run.code, "did you mean HTTPRoute?" in run.err) == (2, True)


def test_only_ca_certificates_of_a_config_map_are_stored():
    found = authority()
    found["data"]["password"] = "x"
    assert list(json.loads(parse_objects(json.dumps(found))[0].document)["data"]) == ["ca.crt"]


def test_validate_names_each_ingress_annotation_without_effect_once(validate):
    keys = ("ingress.cilium.io/force-http", "nginx.ingress.kubernetes.io/rewrite-target", "cert-manager.io/issuer")
    run = validate(ingress(annotations=dict.fromkeys(keys, "x")))
    assert (run.code, [run.err.count(f"{key} ") for key in keys]) == (0, [1, 1, 0])
