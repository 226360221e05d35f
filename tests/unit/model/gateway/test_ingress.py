"""Tests how Ingresses become gateways and routes."""

import pytest

from cilia.model.balancing.annotations import ALGORITHM
from cilia.model.gateway.inputs import GatewaySettings
from tests.unit.model.gateway.world import SHARED, World, ingress, make

KEY, APP = "Ingress/default/i", "default/app"
TLS = "tls: [{hosts: ['*.test'], secretName: cert}]"
EXACT_TLS = TLS.replace("*", "a")
SHARING = GatewaySettings(ingress_mode="shared")
PASSING = {"ingress.cilium.io/tls-passthrough": "enabled"}


def test_wildcard_is_one_label_and_the_default_backend_takes_the_rest():
    world = World(ingress(host="*.test", path="/a", more="defaultBackend: {service: {name: none, port: {number: 1}}}"))
    assert [world.ask("/a/b"), world.ask("/ab"), world.ask("/a", "b.a.test")] == [APP, 500, 500]


def test_implementation_specific_path_is_an_expression_for_the_whole_path():
    found = ingress(path="/a.")
    found["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "ImplementationSpecific"
    assert [World(found).ask(path) for path in ("/ab", "/abc")] == [APP, 404]


def test_ingress_without_a_class_is_served_only_by_the_default_class():
    found = ingress()
    del found["spec"]["ingressClassName"]
    default = {"ingressclass.kubernetes.io/is-default-class": "true"}
    assert not World(found, make("IngressClass", "c", "controller: a.test/b", annotations=default)).workloads
    assert (
        World(found, make("IngressClass", "c", "controller: cilium.io/ingress-controller", annotations=default)).ask()
        == APP
    )


@pytest.mark.parametrize("host", ["a.test", "*.test", ""])
def test_tls_hosts_are_redirected_to_https_unless_that_is_disabled(host):
    world = World(ingress(host=host, more=EXACT_TLS))
    assert (world.ask(), world.ask(port=443)) == (301, APP)
    assert world.ask(host="b.test") == (404 if host == "a.test" else APP)
    world.add(ingress(host=host, more=EXACT_TLS, annotations={"ingress.cilium.io/force-https": "disabled"}))
    assert (world.ask(), world.ask(port=443)) == (APP, APP)


def test_acme_challenge_is_served_while_the_certificate_is_missing():
    path = "/.well-known/acme-challenge/x"
    world = World(ingress(path=path, more=TLS))
    world.set_secret("default/cert", None)
    assert (world.ask(path), world.ask(port=443), world.problems(KEY)) == (APP, "closed", {"InvalidCertificateRef"})


def test_tls_entry_without_a_secret_uses_the_default_or_warns():
    found = ingress(more="tls: [{hosts: [a.test]}]")
    world = World(found, settings=GatewaySettings(default_secret="other/cert"))
    assert world.decide(port=443).listener.certificates == ("other/cert",)
    assert "no default secret" in World(found).statuses[KEY].warnings[0]


def test_passthrough_serves_only_tls():
    world = World(ingress(annotations=PASSING))
    assert (world.ask(), world.ask(port=443), world.decide(port=443).listener.protocol) == (404, APP, "TLS")


def test_service_of_a_dedicated_ingress_prefers_dual_stack():
    spec = World(ingress()).manifest("default/cilium-ingress-i")["spec"]
    assert spec["ipFamilyPolicy"] == "PreferDualStack"


def test_service_annotations_apply_to_a_dedicated_gateway_and_are_warnings_on_the_shared_one():
    found = ingress(annotations={"ingress.cilium.io/secure-node-port": "30443", ALGORITHM: "maglev"})
    own, world = World(found).manifest("default/cilium-ingress-i"), World(found, settings=SHARING)
    assert own["spec"]["ports"][1]["nodePort"] == 30443
    assert own["metadata"]["annotations"][ALGORITHM] == "maglev"
    assert (len(world.statuses[KEY].warnings), "maglev" in world.workloads[SHARED].service) == (2, False)


@pytest.mark.parametrize(
    "key",
    [
        "nginx.ingress.kubernetes.io/auth-url",
        "nginx.ingress.kubernetes.io/whitelist-source-range",
        "service.beta.kubernetes.io/load-balancer-source-ranges",
        "ingress.cilium.io/force-https",
    ],
)
def test_ingress_with_an_unenforced_restriction_is_never_served(key):
    world = World(ingress(path="/admin", annotations={key: "10.0.0.0/8"}), ingress("open"), settings=SHARING)
    assert (world.ask("/admin"), world.ask()) == (500, APP)
    assert key in world.statuses[KEY].conditions[0].message


@pytest.mark.parametrize("annotations", [{}, PASSING])
@pytest.mark.parametrize("host", ["a.test", "*.test"])
def test_newer_tenant_cannot_replace_a_certificate_even_while_it_is_missing(host, annotations):
    newer = ingress(
        path="/" if annotations else "/b",
        more=EXACT_TLS,
        annotations=annotations,
        creationTimestamp="2026-02-01T00:00:00Z",
    )
    world = World(newer, ingress("other/i", host, more=TLS), settings=SHARING)
    assert (world.decide(port=443).listener.certificates, world.ask(port=443)) == (("other/cert",), "other/app")
    assert (world.ask("/b", port=443), world.problems(KEY)) == ("other/app", {"HostConflict"})
    assert "those of Ingress/other/i apply" in world.statuses[KEY].warnings[0]
    world.set_secret("other/cert", None)
    assert world.ask(port=443) == "closed"
    world.delete("Ingress/other/i")
    assert world.ask("/b", port=443) == APP


def test_tenants_with_wildcard_certificates_each_keep_theirs_for_their_own_hosts():
    world = World(ingress(more=TLS), ingress("other/i", "b.test", more=TLS), settings=SHARING)
    found = [world.decide("/", host, 443).listener.certificates for host in ("a.test", "b.test")]
    assert found == [("default/cert",), ("other/cert",)]


@pytest.mark.parametrize("kind", ["Exact", "ImplementationSpecific"])
def test_solver_ingress_of_cert_manager_wins_over_the_redirect_of_its_host(kind):
    path, allowed = "/.well-known/acme-challenge/a_B-1", "nginx.ingress.kubernetes.io/whitelist-source-range"
    solver = ingress("solver", path=path, annotations={allowed: "0.0.0.0/0,::/0"})
    solver["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = kind
    world = World(ingress(more=EXACT_TLS), solver, settings=SHARING)
    assert (world.ask(path), world.ask(), world.statuses["Ingress/default/solver"].warnings) == (APP, 301, ())
