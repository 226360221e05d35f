"""Reading of a Kubernetes Node."""

import msgspec

from services.kubernetes.node import read_node


def node(annotations):
    return read_node(msgspec.Raw(msgspec.json.encode({"metadata": {"name": "n", "annotations": annotations}})))


def test_unsupported_cilium_node_annotation_is_ignored_with_one_warning(caplog):
    annotations = {"network.cilium.io/ipv4-pod-cidr": "10.9.0.0/24", "node.alpha.kubernetes.io/ttl": "0"}
    assert node(annotations) == node(annotations) == node(None)
    assert caplog.messages == [
        "a Node has the annotation network.cilium.io/ipv4-pod-cidr, which has no effect in Cilia"
    ]
