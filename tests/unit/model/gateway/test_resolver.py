"""Tests Gateway API's rules for attachment, references, conflicts and status."""

import json

import pytest

from cilia.contracts.gateway_routes import BackendTls
from cilia.contracts.gateways import GatewayKey
from cilia.contracts.names import is_label
from cilia.model.gateway.inputs import SecretFacts, ServiceFacts, Serving
from laboratory.gateway.random_routes import GATEWAY
from laboratory.gateway.resolving import resolve
from tests.unit.model.gateway.world import (
    CA_REFS,
    HTTP,
    HTTPS,
    PEM,
    TO_APP,
    World,
    authority,
    gateway,
    grant,
    make,
    route,
    service,
    tls_policy,
)

WEB, ROUTE = "Gateway/default/web", "HTTPRoute/default/r"


@pytest.mark.parametrize(
    ("found", "reason", "answer"),
    [
        (route(parent="sectionName: other"), "NoMatchingParent", 404),
        (route(parent="sectionName: http, port: 81"), "NoMatchingParent", 404),
        (route(name="other/r"), "NotAllowedByListeners", 404),
        (route(kind="TCPRoute"), "NotAllowedByListeners", 404),
        (route(more="hostnames: [test]"), "NoMatchingListenerHostname", 404),
        (route("backendRefs: [{name: none, port: 80}]"), "BackendNotFound", 500),
        (route("backendRefs: [{name: app, port: 81}]"), "BackendNotFound", 500),
        (route("backendRefs: [{name: app, kind: Bucket}]"), "InvalidKind", 500),
    ],
)
def test_route_status_says_why_it_is_not_served(found, reason, answer):
    world = World(gateway("{name: http, port: 80, protocol: HTTP, hostname: '*.test'}"), found)
    assert (world.problems(f"{found['kind']}/{found['metadata']['namespace']}/r"), world.ask()) == ({reason}, answer)
    assert world.statuses[WEB].listeners[0].attached_routes == (answer == 500)


def test_invalid_edit_replaces_the_old_version_and_affects_no_other_route():
    long = "matches: [{path: {type: RegularExpression, value: '/v1/[0-9a-z-]{36}/x'}}]"
    world = World(gateway(), route(), route(f"{long}, {TO_APP}", name="good"))
    for edit in (route("matches: [{path: {type: RegularExpression, value: '(?=a)'}}]"), route(more="later: 1")):
        edit["metadata"]["generation"] = 2
        world.add(edit)
        assert (world.ask(), world.problems(), world.statuses[ROUTE].generation) == (404, {"UnsupportedValue"}, 2)
        assert world.ask(f"/v1/{'a' * 36}/x") == "default/app"


def test_objects_of_another_controller_get_no_rows():
    world = World(gateway(), route(), make("GatewayClass", "cilium", "controllerName: a.test/b"))
    assert world.parts == world.workloads == world.statuses == {}


def test_applied_gateway_needs_no_class_and_applied_route_warns_about_a_missing_parent():
    assert GATEWAY in resolve(json.dumps(gateway())).workloads
    assert "Cilia serves no Gateway default/web" in resolve(json.dumps(route())).statuses[ROUTE].warnings[0]


def test_access_to_another_namespaces_service_ends_with_its_grant():
    world = World(gateway(), route("backendRefs: [{name: app, namespace: other, port: 80}]"))
    for wrong in (grant("GRPCRoute", "Service"), grant("HTTPRoute", "Service, name: db"), grant("HTTPRoute", "Secret")):
        world.add(grant("HTTPRoute", "Service"))
        assert (world.ask(), world.problems()) == ("other/app", set())
        world.add(wrong)
        assert (world.ask(), world.problems()) == (500, {"RefNotPermitted"})


def test_gateway_may_read_another_namespaces_secret_only_with_a_grant():
    world = World(gateway(HTTPS.replace("name: cert", "name: cert, namespace: other")), route())
    assert (world.workloads[GATEWAY].secrets, world.ask(port=443)) == ((), "closed")
    world.add(grant("Gateway", "Secret"))
    assert (world.workloads[GATEWAY].secrets, world.ask(port=443)) == (("other/cert",), "default/app")


def test_route_attaches_when_its_namespace_gets_the_selected_label():
    allowed = "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}"
    world = World(gateway(f"{HTTP[:-1]}, {allowed}}}"), route(name="other/r"))
    assert world.ask() == 404
    world.add(make("Namespace", "other", labels={"a": "b"}))
    assert world.ask() == "other/app"


@pytest.mark.parametrize("facts", [None, SecretFacts("has a key that does not fit")])
def test_bad_secret_closes_its_listener_but_keeps_the_service_and_the_routes(facts):
    world = World(gateway(HTTPS), route())
    world.set_secret("default/cert", facts)
    changes = world.flush()
    assert (list(changes.parts), changes.workloads) == ([GatewayKey(GATEWAY, f"{WEB}#https")], {})
    assert (world.ask(port=443), world.problems(WEB)) == ("closed", {"InvalidCertificateRef", "ListenersNotValid"})


@pytest.mark.parametrize(
    ("listener", "reason", "answer"),
    [
        ("port: 443, protocol: TCP", "ProtocolConflict", "closed"),
        ("port: 443, protocol: TLS, tls: {mode: Passthrough}", "HostnameConflict", "closed"),
        ("port: 443, protocol: QUIC", "UnsupportedProtocol", "default/app"),
        ("port: 19021, protocol: HTTP", "PortUnavailable", "default/app"),
        ("port: 443, protocol: UDP, allowedRoutes: {kinds: [{kind: TCPRoute}]}", "InvalidRouteKinds", "default/app"),
    ],
)
def test_bad_listener_closes_only_the_listeners_that_it_conflicts_with(listener, reason, answer):
    world = World(gateway(f"{HTTP}, {HTTPS}, {{name: bad, {listener}}}"), route())
    assert world.problems(WEB) == {reason, "ListenersNotValid"}
    assert (world.ask(), world.ask(port=443)) == ("default/app", answer)
    assert {each["port"] for each in world.manifest()["spec"]["ports"]} == {80, 443}


def test_listener_sets_need_permission_and_the_oldest_wins_a_conflict():
    sets = (
        make("ListenerSet", name, f"parentRef: {{name: web}}, listeners: [{HTTPS}]", second)
        for name, second in (("web", 1), ("new", 2))
    )
    world = World(gateway(), *sets, route(parent="kind: ListenerSet"))
    assert (world.problems("ListenerSet/default/web"), world.ask(port=443)) == ({"NotAllowed"}, "closed")
    world.add(gateway(more="allowedListeners: {namespaces: {from: Same}}"))
    assert (world.ask(), world.ask(port=443), world.statuses[WEB].attached_listener_sets) == (404, "default/app", 1)
    assert world.problems("ListenerSet/default/new") == {"HostnameConflict", "ListenersNotValid"}


def test_listener_that_verifies_clients_is_closed_until_its_ca_is_valid():
    frontend = f"frontend: {{default: {{validation: {{{CA_REFS}}}}}, perPort: [{{port: 444, tls: {{}}}}]}}"
    listeners = f"{HTTPS}, {HTTPS.replace('https, port: 443', 'open, port: 444')}"
    world = World(gateway(listeners, f"tls: {{{frontend}}}"), route(), authority("junk"))
    assert (world.ask(port=443), world.ask(port=444)) == ("closed", "default/app")
    assert world.problems(WEB) == {"NoValidCACertificate", "InvalidCACertificateRef", "ListenersNotValid"}
    world.add(authority())
    assert (world.decide(port=443).listener.client_authorities, world.problems(WEB)) == (PEM, set())


def test_client_certificate_for_backends_is_an_option_of_the_gateway():
    world = World(gateway(more="tls: {backend: {clientCertificateRef: {name: cert}}}"))
    assert world.parts[GatewayKey(GATEWAY)].value.client_certificate == "default/cert"
    world.set_secret("default/cert", None)
    assert world.problems(WEB) == {"InvalidClientCertificateRef"}


def test_backend_tls_policy_fails_closed_and_prefers_the_port_and_then_the_oldest():
    world = World(gateway(), route(), tls_policy("old"), tls_policy("new", 1))
    assert world.ask() == 500
    assert world.problems("BackendTLSPolicy/default/old") == {"NoValidCACertificate", "InvalidCACertificateRef"}
    world.add(authority())
    assert world.decide().rule.backends[0].upstream.tls == BackendTls("old", PEM)
    assert world.problems("BackendTLSPolicy/default/new") == {"Conflicted"}
    world.add(tls_policy("port", 2, "sectionName: main", "subjectAltNames: [{type: URI, uri: 'a://b'}]"))
    assert world.decide().rule.backends[0].upstream.tls == BackendTls("port", PEM, uris=("a://b",))


def test_backend_tls_policy_applies_to_a_tls_route_only_after_termination():
    passing = "{name: pass, port: 443, protocol: TLS, hostname: b.test, tls: {mode: Passthrough}}"
    world = World(
        gateway(f"{HTTPS.replace('HTTPS', 'TLS')}, {passing}"), route(kind="TLSRoute"), tls_policy("p"), authority()
    )
    found = [world.decide("/", host, 443).rule.backends[0].upstream.tls for host in ("a.test", "b.test")]
    assert found == [BackendTls("p", PEM), None]


@pytest.mark.parametrize(
    ("kind", "port", "protocol"),
    [("HTTPRoute", "", "http1"), ("HTTPRoute", "appProtocol: kubernetes.io/h2c", "http2"), ("GRPCRoute", "", "http2")],
)
def test_backend_protocol_follows_the_route_kind_and_the_service(kind, port, protocol):
    assert (
        World(gateway(), route(kind=kind), service(more=port)).decide().rule.backends[0].upstream.protocol == protocol
    )


@pytest.mark.parametrize(
    "method",
    ["service: a.B, method: Get", "service: a.B", "method: Get", "type: RegularExpression, method: '^G[^x]t$'"],
)
def test_grpc_match_takes_only_whole_service_and_method_names(method):
    world = World(gateway(), route(f"matches: [{{method: {{{method}}}}}], {TO_APP}", kind="GRPCRoute"))
    assert (world.ask("/a.B/Get"), world.ask("/a.BC/GetAll")) == ("default/app", 404)


def test_gateway_is_programmed_once_it_has_its_addresses_and_replicas():
    world = World(gateway(more="addresses: [{value: 192.0.2.1}, {value: '2001:db8:0::1'}]"), route())
    assert world.manifest()["metadata"]["annotations"]["lbipam.cilium.io/ips"] == "192.0.2.1,2001:db8::1"
    assert world.statuses[WEB].conditions[1].reason == "AddressNotUsable"
    world.set_service(GATEWAY, ServiceFacts(addresses=("192.0.2.1", "2001:db8::1")))
    assert world.flush().statuses[WEB].conditions[1].reason == "Pending"
    world.set_serving(GATEWAY, Serving(True, refused=((ROUTE, "too big"),)))
    assert world.flush().statuses[WEB].conditions[1].status
    assert world.statuses[ROUTE].parents[0].conditions[0].message == "too big"


def test_service_has_ciliums_labels_and_keeps_client_addresses():
    found = World(gateway(more="infrastructure: {labels: {a: b}, annotations: {c: d}}")).manifest()
    names = {"io.cilium.gateway/owning-gateway": "web", "gateway.networking.k8s.io/gateway-name": "web"}
    assert found["metadata"]["labels"] == {"a": "b"} | names
    assert (found["metadata"]["annotations"]["c"], found["spec"]["externalTrafficPolicy"]) == ("d", "Local")


def test_long_and_dotted_gateway_names_get_distinct_valid_services():
    world = World(*(gateway(name=name) for name in ("a.b", "a-b", "a" * 100, "a" * 101)))
    assert [is_label(name.partition("/")[2]) for name in world.workloads] == [True] * 4
    assert not any(map(world.problems, list(world.statuses)))


def test_invalid_service_annotation_closes_the_gateway_but_keeps_its_address():
    bad = "infrastructure: {annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: x}}"
    world = World(gateway(more=f"{bad}, addresses: [{{value: 192.0.2.1}}]"), route())
    assert (world.ask(), world.problems(WEB)) == (404, {"Invalid"})
    assert set(world.manifest()["metadata"]["annotations"]) == {"cilia.io/gateway", "lbipam.cilium.io/ips"}


def test_gateway_is_closed_until_the_configuration_of_its_class_exists():
    reference = "{group: cilium.io, kind: CiliumGatewayClassConfig, name: c, namespace: default}"
    spec = f"controllerName: io.cilium/gateway-controller, parametersRef: {reference}"
    world = World(gateway(), route(), make("GatewayClass", "cilium", spec))
    assert (world.ask(), world.problems("GatewayClass//cilium")) == (404, {"InvalidParameters"})
    ranges = "loadBalancerSourceRanges: [10.0.0.0/8], loadBalancerSourceRangesPolicy: Deny"
    world.add(make("CiliumGatewayClassConfig", "c", f"service: {{{ranges}, externalTrafficPolicy: Cluster}}"))
    assert (world.ask(), world.manifest()["spec"]["loadBalancerSourceRanges"]) == ("default/app", ["10.0.0.0/8"])
    assert world.manifest()["metadata"]["annotations"]["service.cilium.io/src-ranges-policy"] == "deny"
    assert "instead of the client's" in world.statuses[WEB].warnings[0]


def test_overlapping_tls_listeners_of_one_port_are_flagged_but_valid():
    hosts = {"a": "443, hostname: a.test", "b": "443, hostname: a.org", "c": "443, hostname: '*.test'", "d": "8443"}
    world = World(gateway(", ".join(HTTPS.replace("https", name).replace("443", hosts[name]) for name in hosts)))
    listeners = world.statuses["Gateway/default/web"].listeners
    assert [each.name for each in listeners if "OverlappingTLSConfig" in str(each.conditions)] == ["a", "c"]
    assert not world.problems("Gateway/default/web")


def test_solver_route_of_cert_manager_is_served_while_the_certificate_is_missing():
    path, for_dns = "/.well-known/acme-challenge/x", "external-dns.alpha.kubernetes.io/hostname"
    world = World(
        gateway(f"{HTTP}, {HTTPS}", f"infrastructure: {{annotations: {{{for_dns}: a.test}}}}"),
        route("filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]"),
        route(f"matches: [{{path: {{type: Exact, value: {path}}}}}], {TO_APP}", name="s", more="hostnames: [a.test]"),
    )
    world.set_secret("default/cert", None)
    assert (world.ask(path), world.ask()) == ("default/app", 302)
    assert world.manifest()["metadata"]["annotations"][for_dns] == "a.test"


@pytest.mark.parametrize(
    "found",
    [
        service(more="appProtocol: HTTPS"),
        tls_policy("q", target="sectionName: mian"),
        tls_policy("q", target="port: x"),
    ],
)
def test_backend_that_may_need_tls_gets_no_clear_text(found):
    world = World(gateway(), route(), authority(), found)
    assert (world.ask(), world.problems()) == (500, {"UnsupportedProtocol"})
    world.add(tls_policy("p"))
    assert world.decide().rule.backends[0].upstream.tls.server_name == "p"
