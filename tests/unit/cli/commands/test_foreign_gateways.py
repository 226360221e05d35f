"""Beside a Service, only the gateway objects that are provably another controller's are skipped."""

import json
from unittest.mock import AsyncMock

import pytest

from cilia.cli.commands.service import gateway_objects
from cilia.contracts.principals import Role
from cilia.contracts.tables import PolicyObject
from cilia.model.gateway.ownership import find_unattached, key_of
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.model.gateway.world import authority, gateway, make, route, service, tls_policy

CLASSLESS = make("Ingress", "i", "defaultBackend: {service: {name: app, port: {number: 80}}}")
FOREIGN = (
    make("GatewayClass", "eg", "controllerName: example.com/other"),
    make("Gateway", "eg", "gatewayClassName: eg, listeners: 3"),
    make("HTTPRoute", "beside", "parentRefs: [{name: eg}], rules: [{experimental: true}]"),
    make("HTTPRoute", "mesh", "parentRefs: [{group: '', kind: Service, name: app}]"),
)
UNATTACHED = (CLASSLESS, make("HTTPRoute", "elsewhere", "parentRefs: [{name: eg, namespace: infra}]"))


def listed(*objects):
    return json.dumps({"kind": "List", "items": objects})


def test_validate_skips_foreign_objects_but_warns_about_their_errors(capsys, monkeypatch):
    run = FakeCluster(capsys, monkeypatch).run("validate", "-f", "-", text=listed(service(), *reversed(FOREIGN)))
    assert (run.code, run.out, run.err.count("was skipped")) == (0, "valid     Service/default/app\n", len(FOREIGN))
    assert "experimental" in run.err


@pytest.mark.parametrize("command", ["validate", "apply --dry-run=client", "service apply --dry-run=client"])
@pytest.mark.parametrize(
    ("faulty", "message"),
    [
        (route("backendRef: []"), "did you mean backendRefs?"),
        (route() | {"kind": "HttpRoute"}, "did you mean HTTPRoute?"),
        (make("HTTPRoute", "both", "parentRefs: [{name: eg}, {name: web}], rule: []"), "did you mean rules?"),
        (make("HTTPRoute", "broken", "parentRefs: 3"), "spec.parentRefs"),
        (make("Gateway", "own", "gatewayClassName: later, listener: []"), "did you mean listeners?"),
        (tls_policy("p", more="hostnam: a"), "did you mean hostname?"),
        (tls_policy("p") | {"apiVersion": "v1"}, "apiVersion"),
    ],
)
def test_error_in_a_gateway_object_fails_the_command_beside_a_service(capsys, monkeypatch, command, faulty, message):
    run = FakeCluster(capsys, monkeypatch).run(*command.split(), "-f", "-", text=listed(service(), *FOREIGN, faulty))
    assert (run.code, run.out) == (2, "")
    assert message in run.err


def test_backend_tls_policy_that_kubernetes_lacks_is_an_error_instead_of_being_skipped(capsys, monkeypatch):
    imported = {"GatewayClass//cilium": PolicyObject("GatewayClass", "", "cilium", "{}", Role.KUBERNETES.value)}
    monkeypatch.setattr(gateway_objects, "_read_clusters", AsyncMock(return_value=imported))
    run = FakeCluster(capsys, monkeypatch).run("apply", "-f", "-", text=listed(service(), tls_policy("p")))
    assert run.code == 2
    assert "BackendTLSPolicy/default/p" in run.err
    assert "use kubectl" in run.err


def test_objects_belong_to_cilia_through_their_class_or_parent_in_the_input_or_the_cluster():
    def own(given, stored=()):
        keyed = [{key_of(each, "default"): each for each in group} for group in (given, stored)]
        return {key.rpartition("/")[2] for key in keyed[0].keys() - find_unattached(*keyed)}

    default = {"ingressclass.kubernetes.io/is-default-class": "true"}
    ours = make("GatewayClass", "eg", "controllerName: io.cilium/gateway-controller")
    given = [*FOREIGN[:3], *UNATTACHED, authority()]
    assert own([*given, route()], [gateway()]) == {"r", "ca"}
    assert own([*given, gateway()]) == {"web", "ca", "elsewhere"}
    assert own([*reversed(given), ours]) == {"eg", "beside", "ca", "elsewhere"}
    assert own([CLASSLESS], [make("IngressClass", "c", "controller: cilium.io/a", annotations=default)]) == {"i"}
    assert not own(UNATTACHED, UNATTACHED)
