"""Cilium's older annotation names are honoured, and annotations without effect get a warning."""

import json

import pytest
import yaml

from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from cilia.model.balancing.warnings import object_warnings
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.imports.objects import read_generic_object
from services.kubernetes.imports.services import read_service
from services.kubernetes.workloads.pods import read_pod
from tests.unit.model.balancing.texts import balancer, read, service, sliced

IPS = "io.cilium/lb-ipam-ips: 203.0.113.9"
NAMESPACES = "io.cilium/lb-ipam-sharing-cross-namespace: b"
OLD = f"{IPS}, io.cilium/lb-ipam-sharing-key: k, {NAMESPACES}"


def warnings(text):
    return object_warnings(*parse_objects(text))


def imported(text):
    body = yaml.safe_load(text)
    body["metadata"]["namespace"] = "default"
    return read_service(json.dumps(body))


def test_legacy_service_annotation_names_work_in_files_and_kubernetes():
    text = balancer(notes=OLD)
    for spec in (read(text), read(imported(text).document)):
        assert (spec.balancer_ips, spec.sharing_key, spec.sharing_namespaces) == (("203.0.113.9",), "k", ("b",))
    assert warnings(text) == imported(text).omissions == ()


def test_current_service_annotation_name_overrides_legacy_name():
    assert read(balancer(notes=f"{IPS}, lbipam.cilium.io/ips: 203.0.113.1")).balancer_ips == ("203.0.113.1",)


def test_invalid_legacy_service_annotation_is_named_in_error():
    with pytest.raises(BadPolicy, match=r"io.cilium/lb-ipam-ips\]: 'x': must be an IP address"):
        read(balancer(notes="io.cilium/lb-ipam-ips: x"))


@pytest.mark.parametrize(
    ("text", "key"),
    [
        (service(notes=IPS), "io.cilium/lb-ipam-ips"),
        (balancer("loadBalancerClass: example.com/other", IPS), "io.cilium/lb-ipam-ips"),
        (balancer(notes=f"{IPS}, lbipam.cilium.io/ips: 203.0.113.1"), "io.cilium/lb-ipam-ips"),
        (balancer(notes="io.cilium/lb-ipam-ips: ''"), "io.cilium/lb-ipam-ips"),
        (balancer(notes=NAMESPACES), "io.cilium/lb-ipam-sharing-cross-namespace"),
        (service(notes="io.cilium/later: x, example.com/a: x"), "io.cilium/later"),
        (service(notes="io.cilium.service/lb-l7: x"), "io.cilium.service/lb-l7"),
        (service(notes="clustermesh.cilium.io/global: x"), "clustermesh.cilium.io/global"),
    ],
)
def test_service_annotation_without_effect_gets_warning(text, key):
    assert warnings(text) == (f"Service/default/web: the annotation {key} has no effect",)
    assert imported(text).omissions == (f"the annotation {key} has no effect",)


def test_ignored_annotations_on_endpoint_slices_policies_and_pods_get_warning(caplog):
    assert warnings(sliced(notes="io.cilium/a: x")) == (
        "EndpointSlice/default/web-1: the annotation io.cilium/a has no effect",
    )
    metadata = {"name": "p", "annotations": {"policy.cilium.io/of-a-test": "x", "cilia.io/audit": "true"}}
    text = json.dumps({"metadata": metadata, "spec": {"nodeName": "n1"}})
    assert read_generic_object(IMPORTED["CiliumNetworkPolicy"], text).omissions == (
        "the annotation policy.cilium.io/of-a-test has no effect",
    )
    read_pod(text.encode())
    read_pod(text.encode())
    assert caplog.text.count("annotation policy.cilium.io/of-a-test") == 1
