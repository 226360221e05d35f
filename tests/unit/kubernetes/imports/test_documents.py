"""Tests converting Kubernetes objects into documents that Cilia's components store unchanged."""

import json
from typing import Any

import pytest
from msgspec.json import encode

from cilia.contracts.service_objects import ListedBackend, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.service_parts import read_part
from cilia.contracts.services import Affinity, BackendState, Balancing
from cilia.model.allocation.errors import ValueTaken
from cilia.model.balancing.parse import parse_objects
from cilia.model.balancing.services import guards_node_ports
from cilia.model.policy.engine.service_index import ServiceIndex
from cilia.model.policy.engine.service_peers import listed_prefixes
from cilia.model.policy.language.parse import parse_policies
from laboratory.kubernetes.fake_api.storage import Json
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.imports.objects import ImportedObject, read_generic_object
from services.kubernetes.imports.services import HEADLESS, OTHER_PROXY, read_service, reduce_service, request_text
from services.kubernetes.imports.slices import read_slice
from services.loadbalancer.changes.plan import plan_objects
from tests.unit.kubernetes.imports.manifests import (
    balancer,
    cnp,
    endpoint,
    endpoint_slice,
    marked,
    pool,
    service,
    with_ingress,
)
from tests.unit.loadbalancer import world as local
from tests.unit.loadbalancer.world import KEYS, World, finish

SCTP = {"name": "sig", "protocol": "SCTP", "port": 2905, "targetPort": 2905}
DUAL: dict[str, Any] = {
    "clusterIPs": ["10.111.0.1", "fd00:111::1"],
    "ipFamilies": ["IPv4", "IPv6"],
    "ipFamilyPolicy": "PreferDualStack",
}
IPAM = {"lbipam.cilium.io/ips": "203.0.113.7", "lbipam.cilium.io/sharing-key": "front"}
SERVICES = {
    "plain": service(),
    "dual stack": service(**DUAL),
    "dual stack if there were": service(ipFamilyPolicy="PreferDualStack"),
    "headless": service(address="None", ports=[], externalIPs=["198.51.100.1"], externalTrafficPolicy="Local"),
    "of the other family": service(externalIPs=["2001:db8::1"], externalTrafficPolicy="Local"),
    "once a balancer": marked(service(loadBalancerIP="203.0.113.7"), annotations=IPAM),
    "of a later Kubernetes": service(unheardOf=True),
    "affine": service(sessionAffinity="ClientIP", sessionAffinityConfig={"clientIP": {"timeoutSeconds": 60}}),
    "local": balancer(
        externalTrafficPolicy="Local", healthCheckNodePort=20_000, loadBalancerSourceRanges=[" 10.0.0.0/8"]
    ),
    "with an address": with_ingress(marked(balancer(), annotations=IPAM), "203.0.113.7"),
    "of a class": marked(
        with_ingress(balancer(loadBalancerClass="example.com/lb"), "198.51.100.1", "2001:db8::1"), annotations=IPAM
    ),
    "of a cloud": balancer() | {"status": {"loadBalancer": {"ingress": [{"hostname": "lb.example.com"}]}}},
}


def read(body: Json) -> ImportedObject:
    return (read_service if body["kind"] == "Service" else read_slice)(json.dumps(body))


def parsed(body: Json) -> ServiceObject:
    (found,) = parse_objects(request_text(read(body)), is_imported=True)
    return ServiceObject(found.spec, found.document, "kubernetes")


def store(world: World, *bodies: Json) -> None:
    desired = {each.spec.key: each for each in map(parsed, bodies)}
    world.write(finish(plan_objects(world.config, desired, world.cache, author="kubernetes")).writes)


@pytest.mark.parametrize("body", SERVICES.values(), ids=SERVICES)
def test_imported_service_is_stored_with_its_kubernetes_assigned_addresses(body: Json) -> None:
    world = World()
    world.apply(local.pool())
    store(world, body)
    assert parsed(body).document == read(body).document
    assert [*world.row().cluster_ips] == [each for each in body["spec"]["clusterIPs"] if each != "None"]
    assert world.row().is_imported


@pytest.mark.parametrize("body", SERVICES.values(), ids=SERVICES)
def test_fallback_service_import_keeps_ports_but_drops_external_and_lb_ips(body: Json) -> None:
    document, whole = reduce_service(read(body).document), parsed(body).spec
    (found,) = parse_objects(document, is_imported=True)
    assert isinstance(found.spec, ServiceSpec)
    assert isinstance(whole, ServiceSpec)
    assert found.document == document == reduce_service(document)
    assert (found.spec.ports, found.spec.cluster_ips) == (whole.ports, whole.cluster_ips)
    assert not found.spec.external_ips + found.spec.balancer_ips


@pytest.mark.parametrize("chosen", [None, "io.cilium/node", "example.com/cloud"])
@pytest.mark.parametrize("ranges", [["10.0.0.0/8"], ["::ffff:10.0.0.0/104"], []])
def test_fallback_service_closes_the_node_ports_that_source_ranges_guard(chosen: str | None, ranges: list[str]) -> None:
    body = service(type="LoadBalancer", loadBalancerSourceRanges=ranges, loadBalancerClass=chosen)
    document = reduce_service(read(body).document)
    (found,) = parse_objects(document, is_imported=True)
    assert isinstance(found.spec, ServiceSpec)
    assert reduce_service(document) == document
    is_closed = bool(ranges) and chosen != "example.com/cloud"
    assert guards_node_ports(found.spec) == found.spec.balancing.denies_ranges == is_closed
    assert found.spec.balancing.source_ranges == ("0.0.0.0/0", "::/0") * is_closed


@pytest.mark.parametrize(
    "body",
    [
        service() | {"spec": {"type": "ExternalName", "externalName": "example.com"}},
        marked(service(), labels={OTHER_PROXY: "other"}),
        marked(service(), labels={HEADLESS: ""}),
        endpoint_slice(endpoint("db.example.com"), addressType="FQDN"),
        marked(endpoint_slice(), labels={}),
        marked(endpoint_slice(), labels=endpoint_slice()["metadata"]["labels"] | {HEADLESS: ""}),
        marked(endpoint_slice(), labels=endpoint_slice()["metadata"]["labels"] | {OTHER_PROXY: "other"}),
    ],
)
def test_service_ignored_by_kube_proxy_is_not_imported(body: Json) -> None:
    assert not read(body).document


def test_kubernetes_service_import_reports_omitted_fields() -> None:
    annotations = {"service.cilium.io/node": "edge", "example.com/owner": "ann"}
    found = read(marked(service(), annotations=annotations))
    assert found.document == read(service()).document
    assert found.omissions == ("the annotation service.cilium.io/node has no effect",)


def test_kubernetes_service_with_sctp_port_is_imported() -> None:
    found = read(service(ports=[SCTP]))
    (stored,) = parse_objects(found.document, is_imported=True)
    assert isinstance(stored.spec, ServiceSpec)
    assert ([(each.protocol, each.port) for each in stored.spec.ports], found.omissions) == ([(132, 2905)], ())


@pytest.mark.parametrize("name", ["service.cilium.io/global", "io.cilium/global-service"])
def test_annotated_kubernetes_service_is_imported_as_global_service(name: str) -> None:
    found = read(marked(service(), annotations={name: "true", "service.cilium.io/affinity": "local"}))
    (stored,) = parse_objects(found.document, is_imported=True)
    assert isinstance(stored.spec, ServiceSpec)
    assert (stored.spec.balancing, found.omissions) == (Balancing(is_global=True, cluster_affinity=Affinity.LOCAL), ())


def test_irrelevant_kubernetes_fields_do_not_change_imported_resource() -> None:
    assert read(with_ingress(balancer(), "203.0.113.1")).document == read(balancer()).document
    one, other = endpoint("10.0.0.1"), endpoint("10.0.0.2")
    assert (
        read(endpoint_slice(one, other)).document == read(marked(endpoint_slice(other, one), annotations={})).document
    )
    audited = marked(cnp(), annotations={"cilia.io/audit": "true"})
    noisy = marked(cnp(), annotations={"cilia.io/audit": "true", "example.com/a": "b"}) | {"status": {"conditions": []}}
    noisy["metadata"] |= {"managedFields": [{"manager": "kubectl"}], "resourceVersion": "7"}
    assert (
        read_generic_object(IMPORTED["CiliumNetworkPolicy"], json.dumps(noisy)).document
        == parse_policies(json.dumps(audited))[0].document
    )


def test_imported_endpoint_slice_keeps_backend_states_nodes_and_topology_hints() -> None:
    hints = {"forZones": [{"name": "east"}], "forNodes": [{"name": "n1.lan"}]}
    body = endpoint_slice(
        endpoint("10.0.0.1", nodeName="n1.lan", zone="east", hints=hints, hostname="web-1"),
        endpoint("10.0.0.2", conditions={"ready": False, "serving": True, "terminating": True}),
        endpoint("10.0.0.3", conditions={"ready": False, "serving": False, "terminating": True}),
        {"addresses": ["10.0.0.4"], "conditions": {}, "targetRef": {"kind": "Node", "name": "n1"}},
        ports=[{"name": "", "port": 80, "protocol": "TCP", "appProtocol": "http"}, SCTP, {"name": "any"}],
    )
    found = parsed(body)
    assert isinstance(found.spec, SliceSpec)
    assert (found.document, found.spec.ports) == (read(body).document, {"": 80, "sig": 2905})
    assert found.spec.backends == (
        ListedBackend("10.0.0.1", node="n1-lan", zone="east", pod="web-1", for_zones=("east",), for_nodes=("n1-lan",)),
        ListedBackend("10.0.0.2", state=BackendState.TERMINATING, node="n1", pod="web-2"),
        ListedBackend("10.0.0.3", state=BackendState.UNREADY, node="n1", pod="web-3"),
        ListedBackend("10.0.0.4"),
    )


def test_imported_service_takes_backends_only_from_imported_endpoint_slices() -> None:
    world = World()
    world.pod(1)
    world.apply(local.endpoint_slice("10.9.9.9"), local.service("own"))
    store(world, service(), endpoint_slice(endpoint("10.96.0.2")), endpoint_slice(endpoint("10.9.9.8"), of="own"))
    world.pod(2)
    assert world.column("ports") == {"10.96.0.2": (8080,)}
    assert "10.9.9.8" not in world.column("ports", "own")
    store(world, endpoint_slice(endpoint("10.0.0.2"), ports=None))
    assert not world.backends()


def test_policy_sees_selector_and_endpoint_slices_of_imported_service() -> None:
    world, index = World(), ServiceIndex()
    world.apply(local.endpoint_slice("10.9.9.9"))
    store(world, service(), endpoint_slice({"addresses": ["192.0.2.9"]}))
    for key, each in world.cache.catalog.objects.items():
        index.put(key, read_part(encode(each)))
    assert index.parts_of("shop/web")[0].selector == {"app": "web"}
    assert [*map(str, listed_prefixes(index.parts_of("shop/web")))] == ["192.0.2.9/32"]


def test_service_status_cannot_assign_disallowed_address() -> None:
    world = World()
    world.apply(pool(1, 3), pool(7, 7, "theirs", serviceSelector={"matchLabels": {"team": "bank"}}))
    store(world, with_ingress(balancer("first", 1), "203.0.113.2"))
    store(world, with_ingress(balancer("taken", 2), "203.0.113.2"), with_ingress(balancer("forged", 3), "203.0.113.7"))
    given = [world.row(name).balancer_ips for name in ("first", "taken", "forged")]
    assert given == [("203.0.113.2",), ("203.0.113.1",), ("203.0.113.3",)]


def test_non_kubernetes_service_cannot_take_ip_from_kubernetes_service_cidr() -> None:
    world = World(kubernetes_networks=("10.96.0.0/12",))
    world.apply(local.service("own"))
    assert world.row("own").cluster_ips[0].startswith("172.30.")
    with pytest.raises(ValueTaken, match="belongs to the Kubernetes ClusterIP range"):
        store(world, service(externalIPs=["10.111.0.99"]))
    assert KEYS.services + "Service/shop/web" not in world.records
