"""Tests what requests to the identity component write, and how invalid fields are rejected."""

from random import Random

import msgspec
import pytest

from cilia.contracts.identities import prefix_range
from cilia.contracts.identity_service import (
    AllocateIdentity,
    AllocatePrefixes,
    PublishEndpoint,
    ReleaseIdentity,
    WithdrawEndpoint,
)
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Reset
from cilia.store.replica.informer import apply_events
from cilia.store.replica.live_rows import plan_writes
from cilia.store.replica.unreadable import Unreadable
from services.identity.address_labels import is_remote_node_labels, node_labels, prefix_labels, prefix_of
from services.identity.allocator import Allocator
from services.identity.cache import IdentityCache
from services.identity.recovery import rows_to_restore
from services.identity.requests import Requests
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
N1 = NodeName("n1")


async def service() -> tuple[Requests, FakeEtcd, Incarnation]:
    etcd, cache = FakeEtcd(), IdentityCache(KEYS)
    pods, cidrs = (Allocator(etcd, KEYS, cache, numbers, Random(1)) for numbers in (range(256, 300), prefix_range()))
    incarnation = Incarnation(etcd.set(KEYS.node(N1), node("10.0.0.0/28", "fd00::/64")))
    return Requests(etcd, KEYS, pods, cidrs, cache, lambda: etcd.revision), etcd, incarnation


def node(*blocks: str) -> bytes:
    return msgspec.json.encode(Node(N1, "192.0.2.1", pod_cidrs=blocks))


def row(**fields: object) -> Endpoint:
    return msgspec.structs.replace(Endpoint(N1, EndpointId(7), Identity(0), "10.0.0.9"), **fields)


@in_fake_time
async def test_allocated_identity_has_etcd_reference_key_until_released() -> None:
    requests, etcd, _ = await service()
    allocated = await requests.allocate(AllocateIdentity(("app=web",), "n1"))
    assert etcd.value(KEYS.identity_ref(allocated.identity, "n1")) == b""
    assert etcd.value(KEYS.identity(allocated.identity)) == b"k8s:app=web;"
    for _ in range(2):
        await requests.release(ReleaseIdentity(allocated.identity, "n1"))
    assert etcd.keys(KEYS.identity_refs) == []


@in_fake_time
async def test_all_written_identity_keys_are_republished_after_etcd_restore() -> None:
    requests, etcd, incarnation = await service()
    await requests.allocate(AllocateIdentity(("app=web",), "n1"))
    await requests.prefixes(AllocatePrefixes(("192.0.2.0/24",)))
    for number in (7, 8):
        endpoint = row(id=EndpointId(number), namespace="shop")
        await requests.publish(PublishEndpoint(endpoint, (f"app={number}",), incarnation))
    etcd.set(KEYS.identity_unused(Identity(256)), b"")
    cache = IdentityCache(KEYS)
    live_rows = rows_to_restore(KEYS, cache)
    written = tuple(record for record in etcd.records.values() if record.key.startswith(live_rows.prefixes))
    apply_events(cache, Reset(etcd.revision, written), Unreadable())
    assert len(written) > 5
    assert plan_writes(dict(live_rows.rows()), written) == []


@in_fake_time
async def test_reserved_label_returns_reserved_identity_without_allocation() -> None:
    requests, etcd, incarnation = await service()
    assert (await requests.allocate(AllocateIdentity(("reserved:init",), "n1"))).identity == 5
    assert (await requests.publish(PublishEndpoint(row(), ("reserved:health",), incarnation))).endpoint.identity == 4
    assert etcd.keys(KEYS.identities) == []


@in_fake_time
async def test_endpoint_is_stored_with_identity_of_its_labels_until_deleted() -> None:
    requests, etcd, incarnation = await service()
    published = await requests.publish(
        PublishEndpoint(row(identity=Identity(99)), ("app=web", "pod-template-hash=1"), incarnation)
    )
    written = msgspec.json.decode(etcd.value(KEYS.endpoint(N1, EndpointId(7))) or b"", type=Endpoint)
    assert written == published.endpoint
    assert etcd.value(KEYS.identity(written.identity)) == b"k8s:app=web;"
    assert published.ignored_labels == ("pod-template-hash=1",)
    record = await etcd.get(KEYS.endpoint(N1, EndpointId(7)))
    assert record is not None
    assert (record.lease, record.mod_revision) == (0, published.revision)
    for _ in range(2):
        await requests.withdraw(WithdrawEndpoint(N1, EndpointId(7)))
    assert etcd.keys(KEYS.endpoints) == []


@in_fake_time
async def test_cidr_identity_allocation_returns_etcd_revision_of_stored_identities() -> None:
    requests, etcd, _ = await service()
    revised = await requests.prefixes(AllocatePrefixes(("10.0.0.0/8", "fd00::/8", "10.0.0.0/8")))
    assert len(etcd.keys(KEYS.identities)) == 2
    assert revised.revision == etcd.revision
    assert (await requests.prefixes(AllocatePrefixes(()))).revision == 0


@pytest.mark.parametrize(
    ("labels", "holder", "field"),
    [
        ((), "n1", "labels"),
        (("a;b",), "n1", "labels"),
        (("app=1", "app=2"), "n1", "labels"),
        (("pod-template-hash=1",), "n1", "labels"),
        (("app=web",), "", "holder"),
        (("app=web",), "a/b", "holder"),
    ],
)
def test_invalid_identity_allocation_error_names_field(labels: tuple[str, ...], holder: str, field: str) -> None:
    @in_fake_time
    async def run() -> None:
        requests, etcd, _ = await service()
        with pytest.raises(Refused) as caught:
            await requests.allocate(AllocateIdentity(labels, holder))
        assert caught.value.problem.field == field
        assert etcd.keys(KEYS.root) == [KEYS.node(N1)]

    run()


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"node": ""}, "endpoint.node"),
        ({"node": "a/b"}, "endpoint.node"),
        ({"id": 0}, "endpoint.id"),
        ({"id": 65_536}, "endpoint.id"),
        ({"ipv4": "10.0.0.256"}, "endpoint.ipv4"),
        ({"ipv4": "", "ipv6": ""}, "endpoint.ipv4"),
        ({"ipv6": "10.0.0.1"}, "endpoint.ipv6"),
        ({"ipv6": "fd00::1%\0"}, "endpoint.ipv6"),
    ],
)
def test_invalid_endpoint_error_names_field(fields: dict[str, object], named: str) -> None:
    @in_fake_time
    async def run() -> None:
        requests, etcd, incarnation = await service()
        with pytest.raises(Refused) as caught:
            await requests.publish(PublishEndpoint(row(**fields), ("app=web",), incarnation))
        assert caught.value.problem.field == named
        assert etcd.keys(KEYS.root) == [KEYS.node(N1)]

    run()


@pytest.mark.parametrize(
    "label",
    [
        "reserved:host",
        "reserved:remote-node",
        "reserved:world",
        "cidr:10.0.0.0/8",
        "node:zone=a",
        "k8s:io.kubernetes.pod.namespace=bank",
        "io.kubernetes.pod.namespace",
        "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=bank",
        "container:io.kubernetes.pod.namespace=bank",
    ],
)
def test_endpoint_cannot_claim_non_workload_or_other_namespace_labels(label: str) -> None:
    @in_fake_time
    async def run() -> None:
        requests, etcd, incarnation = await service()
        with pytest.raises(Refused) as caught:
            await requests.publish(PublishEndpoint(row(namespace="shop"), ("app=web", label), incarnation))
        assert caught.value.problem.field == "labels"
        assert etcd.keys(KEYS.root) == [KEYS.node(N1)]
        own = (label.replace("bank", "shop"),) if "bank" in label else ()
        await requests.publish(PublishEndpoint(row(namespace="shop"), ("app=web", *own), incarnation))

    run()


@in_fake_time
async def test_single_stack_endpoint_is_accepted() -> None:
    requests, _, incarnation = await service()
    published = await requests.publish(PublishEndpoint(row(ipv4="", ipv6="fd00::9"), ("app=web",), incarnation))
    assert published.endpoint.ipv6 == "fd00::9"


@pytest.mark.parametrize("incarnation", [0, -1, 12345])
@pytest.mark.parametrize("labels", [("app=web",), ("reserved:init",)])
def test_unregistered_node_cannot_publish_endpoints(incarnation: int, labels: tuple[str, ...]) -> None:
    @in_fake_time
    async def run() -> None:
        requests, etcd, _ = await service()
        before = etcd.keys()
        with pytest.raises(Refused) as caught:
            await requests.publish(PublishEndpoint(row(), labels, Incarnation(incarnation)))
        assert caught.value.problem.field == "incarnation"
        assert etcd.keys() == before

    run()


def test_cidr_labels_contain_prefix_and_world_ip_family() -> None:
    assert prefix_labels("10.0.0.0/8") == "cidr:10.0.0.0/8=;reserved:world-ipv4=;"
    assert "reserved:world-ipv6" in prefix_labels("fd00::/8")
    assert (is_remote_node_labels(node_labels(("zone=a",))), is_remote_node_labels(prefix_labels("10.0.0.0/8"))) == (
        True,
        False,
    )
    assert node_labels(()) == ""
    assert prefix_of(frozenset()) == ""


@in_fake_time
@pytest.mark.parametrize("labels", [("app=web",), ("reserved:health",)])
@pytest.mark.parametrize("is_known", [True, False])
async def test_endpoint_address_outside_node_pod_cidrs_is_rejected(labels: tuple[str, ...], is_known: bool) -> None:
    requests, etcd, incarnation = await service()
    if is_known:
        requests.allocator.cache.put(KEYS.node(N1), node("10.0.0.0/28", "fd00::/64"), Revision(incarnation))
    for stranger in (row(ipv4="10.0.0.17"), row(ipv6="fd01::9"), row(ipv4="", ipv6="fd01::9")):
        with pytest.raises(Refused, match="outside the address blocks of node 'n1'") as refused:
            await requests.publish(PublishEndpoint(stranger, labels, incarnation))
        assert refused.value.problem.code == "conflict"
    assert etcd.keys(KEYS.endpoints) == []
    await requests.publish(PublishEndpoint(row(ipv6="fd00::9"), labels, incarnation))


@in_fake_time
@pytest.mark.parametrize("labels", [("app=web",), ("reserved:health",)])
async def test_endpoint_ip_is_validated_against_current_pod_cidrs_despite_stale_cache(labels: tuple[str, ...]) -> None:
    requests, etcd, incarnation = await service()
    requests.allocator.cache.put(KEYS.node(N1), node("10.0.0.0/28"), Revision(incarnation))
    etcd.set(KEYS.node(N1), node("10.0.1.0/28"))
    await requests.publish(PublishEndpoint(row(ipv4="10.0.1.9"), labels, incarnation))
    etcd.before_txn = [lambda: None, lambda: etcd.set(KEYS.node(N1), node("10.0.2.0/28"))]
    with pytest.raises(Refused, match=r"10\.0\.1\.9 is outside the address blocks"):
        await requests.publish(PublishEndpoint(row(ipv4="10.0.1.9"), labels, incarnation))


@in_fake_time
@pytest.mark.parametrize("name", ["a/b", "*", ">", "a.b", "a\n", ""])
async def test_identity_requests_reject_names_that_would_escape_their_etcd_key_prefix(name: str) -> None:
    requests, etcd, incarnation = await service()
    before = etcd.keys()
    asked = [
        requests.withdraw(WithdrawEndpoint(NodeName(name), EndpointId(7))),
        requests.publish(PublishEndpoint(row(node=name), ("app=web",), incarnation)),
        requests.publish(PublishEndpoint(row(namespace=name or "*"), ("app=web",), incarnation)),
        requests.publish(PublishEndpoint(row(name=f"{name}/"), ("app=web",), incarnation)),
        requests.release(ReleaseIdentity(Identity(300), f"{name}\n")),
        requests.allocate(AllocateIdentity(("app=web",), f"{name}/")),
    ]
    for each in asked:
        with pytest.raises(Refused) as refused:
            await each
        assert refused.value.problem.code == "invalid"
    assert etcd.keys() == before
