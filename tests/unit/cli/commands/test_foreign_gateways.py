"""Gateway objects of other controllers do not make a command fail that worked in release 0.3."""

import json

from cilia.model.gateway.ownership import choose_own, key_of
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.model.gateway.world import authority, gateway, make, route, service

CLASSLESS = make("Ingress", "i", "defaultBackend: {service: {name: app, port: {number: 80}}}")
FOREIGN = (
    CLASSLESS,
    authority("not PEM"),
    make("GatewayClass", "eg", "controllerName: example.com/other"),
    make("Gateway", "eg", "gatewayClassName: eg, listeners: 3"),
    make("HTTPRoute", "beside", "parentRefs: [{name: eg}], rules: [{experimental: true}]"),
    make("HTTPRoute", "elsewhere", "parentRefs: [{name: eg, namespace: infra}]"),
    make("HTTPRoute", "broken", "parentRefs: 3"),
)


def listed(*objects):
    return json.dumps({"kind": "List", "items": objects})


def test_validate_skips_foreign_objects_but_warns_about_their_errors(capsys, monkeypatch):
    text = listed(service(), *FOREIGN, route("backendRef: []"), route() | {"kind": "HttpRoute"})
    run = FakeCluster(capsys, monkeypatch).run("validate", "-f", "-", text=text)
    assert (run.code, run.out, run.err.count("was skipped")) == (0, "valid     Service/default/app\n", len(FOREIGN) + 2)
    assert "did you mean backendRefs?" in run.err
    assert "did you mean HTTPRoute?" in run.err


def test_objects_belong_to_cilia_through_their_class_or_parent_or_because_they_are_stored():
    def own(given, stored=()):
        keyed = ({key_of(each, "default"): each for each in group} for group in (given, stored))
        return {key.rpartition("/")[2] for key in choose_own(*keyed)}

    default = {"ingressclass.kubernetes.io/is-default-class": "true"}
    ours = make("GatewayClass", "eg", "controllerName: io.cilium/gateway-controller")
    assert own([*FOREIGN, route()], [gateway()]) == {"r", "ca"}
    assert own([*FOREIGN, gateway()]) == {"web", "ca", "elsewhere"}
    assert own([*reversed(FOREIGN), ours]) == {"eg", "beside", "ca", "elsewhere"}
    assert own([CLASSLESS], [make("IngressClass", "c", annotations=default)]) == own([CLASSLESS], [CLASSLESS]) == {"i"}
