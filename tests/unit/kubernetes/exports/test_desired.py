"""Tests the contents of objects exported to Kubernetes, and the rate at which they are written."""

import asyncio

import msgspec

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node
from services.kubernetes.exports.desired import (
    MANAGER,
    Body,
    digest_of,
    endpoint_key,
    endpoint_object,
    identity_key,
    identity_object,
    node_object,
    read_exported,
)
from services.kubernetes.exports.kind import RateLimiter
from services.kubernetes.workloads.pods import Pod
from tests.fakes.clock import in_fake_time, now

ONE = NodeName("one-lan")
NODE = Node(ONE, "192.0.2.1", pod_cidrs=("10.0.1.0/24", "fd00:1::/64"), in_kubernetes="one.lan")
IDENTITY = IdentityRow(("k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop", "named-port:http/TCP/80"))
ENDPOINT = Endpoint(ONE, EndpointId(7), Identity(300), "", "fd00:1::9", "shop", "web", (("http", "TCP", 80),))
POD = Pod(ONE, "mirror", "static", (("app", "web"),), "default", ())


def digest_as_read(body: Body, **metadata: object) -> bytes:
    stored = body | {"kind": "Any", "metadata": body["metadata"] | {"name": "a", "resourceVersion": "5", **metadata}}
    return read_exported(msgspec.Raw(msgspec.json.encode(stored, order="sorted"))).digest


def test_remote_cluster_state_is_not_exported_to_kubernetes() -> None:
    key, theirs = EndpointKey(ONE, ENDPOINT.id), IdentityRow((*IDENTITY.labels, "k8s:io.cilium.k8s.policy.cluster=b"))
    assert (endpoint_key(key, ENDPOINT), identity_key(Identity(300), IDENTITY)) == ("one-lan/shop/web", "300")
    assert endpoint_key(key, msgspec.structs.replace(ENDPOINT, node="b/one-lan")) == ""
    assert identity_key(Identity(0x20100), theirs) == ""


def test_cilium_endpoint_has_pod_owner_and_addresses() -> None:
    found = endpoint_object(ENDPOINT, POD, IDENTITY, NODE)
    assert found["metadata"] == {
        "labels": {"app": "web", MANAGER: "true"},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "mirror"}],
    }
    assert found["status"]["networking"] == {"addressing": [{"ipv6": "fd00:1::9"}], "node": "192.0.2.1"}
    assert found["status"]["named-ports"] == [{"name": "http", "protocol": "TCP", "port": 80}]


def test_only_pod_identities_are_exported_to_kubernetes() -> None:
    labels = {"k8s:app": "web", "k8s:io.kubernetes.pod.namespace": "shop", "named-port:http/TCP/80": ""}
    assert (identity_object(IDENTITY) or {})["security-labels"] == labels
    assert identity_object(IdentityRow(("cidr:10.0.0.0/8", "reserved:world"))) is None


def test_cilium_node_has_addresses_gateways_and_pod_cidrs() -> None:
    spec = node_object(NODE, "uid", {})["spec"]
    addresses = [("InternalIP", "192.0.2.1"), ("CiliumInternalIP", "10.0.1.1"), ("CiliumInternalIP", "fd00:1::1")]
    assert [(each["type"], each["ip"]) for each in spec["addresses"]] == addresses
    assert spec["ipam"] == {"podCIDRs": NODE.pod_cidrs}


def test_kubernetes_object_digest_ignores_server_added_fields() -> None:
    body = endpoint_object(ENDPOINT, POD, IDENTITY, NODE)
    assert digest_as_read(body, annotations={"a": "b"}) == digest_of(body)
    assert digest_as_read(body, ownerReferences=[]) not in (digest_of(body), b"")
    assert digest_as_read(body, labels={"app": "web"}) == b""


@in_fake_time
async def test_kubernetes_export_writes_are_evenly_paced_without_burst_after_idle() -> None:
    rate = RateLimiter(2)
    await asyncio.sleep(100)

    async def turn() -> float:
        await rate.wait()
        return now()

    assert await asyncio.gather(*(turn() for _ in range(4))) == [100, 100.5, 101, 101.5]
