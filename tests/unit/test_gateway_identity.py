"""Follows a replica's labels through the components, and tries to obtain them as a user."""

import msgspec
import pytest

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.flow_events import labels_in_flows
from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY, INGRESS, gateway_of, replica_labels
from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.contracts.labels import BadLabel, canonical, from_canonical, parse_labels, workload
from cilia.contracts.tables import Endpoint
from cilia.model.label_filter import read_label_filter
from services.agent.core.endpoint.stages import requested_labels
from services.agent.features.workloads.desired import labels_of, with_pod_metadata
from services.identity.requests import BadField, reject_spoofed_labels
from services.kubernetes.workloads.pods import Namespace, read_pod
from services.kubernetes.workloads.rows import Rows
from services.loadbalancer.state.pods import read_terms
from services.mesh.exports.selection import _as_pod
from services.mesh.imports.rows import POD_SOURCES

GATEWAY = "shop/cilium-gateway-web"
LABELS = replica_labels(GATEWAY)


def annotated_pod():
    labels = {"app": "admin", GATEWAY_KEY: "cilium-gateway-web", GATEWAY_NAME_KEY: "web"}
    metadata = {"uid": "u", "labels": labels, "annotations": {GATEWAY_ANNOTATION: GATEWAY}}
    return read_pod(msgspec.json.encode({"metadata": metadata, "spec": {"nodeName": "n1"}}))


def test_replica_pod_waits_for_its_gateways_namespace_and_follows_its_labels():
    namespaces = {"gateways": Namespace((("own", "1"),))}
    rows = Rows({"gateways/a": annotated_pod()}, namespaces, "gateways")
    assert not rows.update_pod("gateways/a")
    for team in "ab":
        namespaces["shop"] = Namespace((("team", team),))
        (row,) = rows.update_pod(*rows.pods_of("shop")).values()
        labels = requested_labels(with_pod_metadata(CreateEndpoint("gateways", "a", "/netns"), row))
        assert labels == labels_of("gateways", row)
        assert parse_labels(labels) == replica_labels(GATEWAY, {"team": team})


@pytest.mark.parametrize("replica_namespace", ["", "gateways"])
def test_annotation_and_labels_make_no_replica_in_another_namespace(replica_namespace):
    rows = Rows({"shop/a": annotated_pod()}, {"shop": Namespace(())}, replica_namespace)
    (row,) = rows.update_pod("shop/a").values()
    assert parse_labels(labels_of("shop", row)) == workload("shop", {"app": "admin", GATEWAY_NAME_KEY: "web"})


def test_request_of_a_runtime_cannot_make_a_replica():
    fields = {"namespace": "shop", "name": "a", "netns": "/netns", "gateway": GATEWAY}
    request = msgspec.convert(fields | {"labels": {"reserved:ingress": ""}}, CreateEndpoint)
    assert INGRESS not in parse_labels(requested_labels(request))
    for labels in ({GATEWAY_KEY: "cilium-gateway-web"}, {"a": "b;reserved:ingress"}):
        with pytest.raises(BadLabel):
            requested_labels(CreateEndpoint("shop", "a", "/netns", labels))


def test_identity_component_accepts_only_the_complete_labels_of_a_replica():
    reject_spoofed_labels(LABELS, Endpoint("n1", 1, 0, "10.0.0.1", "", "gateways", "a"))
    for labels in (LABELS - {INGRESS}, workload("shop", {}) | {INGRESS}, LABELS | parse_labels(["reserved:host"])):
        with pytest.raises(BadField):
            reject_spoofed_labels(labels, Endpoint("n1", 1, 0, "10.0.0.1", "", "shop", "a"))


@pytest.mark.parametrize("rules", [[], ["app"], ["!.*"], ["reserved:!ingress", r"!io\.cilium"]])
def test_no_label_filter_strips_the_gateway(rules):
    kept = read_label_filter(rules).identity_labels(LABELS)
    assert gateway_of(kept) == GATEWAY
    assert GATEWAY_NAME_KEY in {each.key for each in kept}


def test_flows_keep_the_gateway_among_many_labels():
    labels = replica_labels(GATEWAY, {str(each): "" for each in range(250)})
    assert gateway_of(labels_in_flows(map(str, labels))) == GATEWAY


def test_services_can_select_a_replica_only_by_its_gateway():
    assert read_terms(canonical(LABELS).encode()) == (f"shop {GATEWAY_KEY}=cilium-gateway-web",)


def test_mesh_exports_a_replica_with_labels_that_every_release_imports():
    exported = from_canonical(_as_pod(canonical(LABELS).encode()).decode())
    assert exported == LABELS - {INGRESS}
    assert all(each.source in POD_SOURCES for each in exported)
