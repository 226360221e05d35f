"""Reading of a Kubernetes Node."""

import msgspec

from services.kubernetes.node import read_node


def node(annotations):
    return read_node(msgspec.Raw(msgspec.json.encode({"metadata": {"name": "n", "annotations": annotations}})))


def test_a_cilium_annotation_gets_one_warning_and_is_not_kept(caplog):
    annotations = {"network.cilium.io/ipv4-pod-cidr": "10.9.0.0/24", "node.alpha.kubernetes.io/ttl": "0"}
    assert node(annotations) == node(annotations) == node(None)
    assert caplog.messages == [
        "a Node has the annotation network.cilium.io/ipv4-pod-cidr, which has no effect in Cilia"
    ]
