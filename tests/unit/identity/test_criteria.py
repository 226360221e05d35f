"""Tests which labels a pod's identity has, given the objects in etcd."""

import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from cilia.contracts.identity_service import AllocatePrefixes, PublishEndpoint
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.labels import security_labels
from cilia.contracts.pod_criteria import NETWORK_KEYS
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import PolicyObject, Pool
from cilia.model.balancing.parse import parse_objects
from cilia.model.label_filter import read_label_filter
from cilia.runtime.errors import Refused
from laboratory.cluster_policies import cluster_policy, egress, ingress
from services.identity.cache import IdentityCache
from tests.fakes.clock import in_fake_time
from tests.unit.identity.test_requests import KEYS, row, service

POD_NAME = "statefulset.kubernetes.io/pod-name"
NAMED = {"matchLabels": {POD_NAME: "web-0"}}
LABELS = security_labels("shop", {"app": "web", POD_NAME: "web-0", "pod-template-hash": "1"}, {"team": "red"})


def cilium(kind="CiliumNetworkPolicy", namespace="shop", **spec):
    metadata = {"name": "case", **({"namespace": namespace} if namespace else {})}
    subject = {} if "nodeSelector" in spec else {"endpointSelector": {}}
    return {"apiVersion": "cilium.io/v2", "kind": kind, "metadata": metadata, "spec": subject | spec}


def kubernetes(peer):
    spec = {"podSelector": {}, "ingress": [{"from": [peer]}]}
    return cilium("NetworkPolicy") | {"apiVersion": "networking.k8s.io/v1", "spec": spec}


def expression(operator, **values):
    return {"matchExpressions": [{"key": POD_NAME, "operator": operator, **values}]}


def stored(document):
    """Return the etcd key and value of an object."""
    kind, metadata, text = document["kind"], document["metadata"], json.dumps(document)
    parts = kind, metadata.get("namespace", ""), metadata["name"]
    owner = "policy" if kind.endswith(("NetworkPolicy", "Enforcement")) else "loadbalancer"
    key = KEYS.stored_object(owner, "/".join(parts))
    is_parsed = key.startswith(KEYS.services)
    return key, msgspec.json.encode(
        ServiceObject(parse_objects(text)[0].spec, text) if is_parsed else PolicyObject(*parts, text)
    )


def cache_with(*documents, rules=()):
    cache = IdentityCache(KEYS, rules=read_label_filter(rules))
    cache.put(KEYS.pool("default"), msgspec.json.encode(Pool("10.0.0.0/16", 24)), Revision(1))
    for each in documents:
        cache.put(*stored(each), Revision(2))
    return cache


async def publish(cache, labels=LABELS, **fields):
    requests, _, incarnation = await service()
    return await replace(requests, cache=cache).publish(
        PublishEndpoint(row(namespace="shop", **fields), labels, incarnation)
    )


GATEWAY = {"destinationCIDRs": ["192.0.2.0/24"], "egressGateway": {"nodeSelector": {}}}
REDIRECT = {
    "redirectFrontend": {"addressMatcher": {"ip": "169.254.1.1", "toPorts": [{"port": "80", "protocol": "TCP"}]}},
    "redirectBackend": {"localEndpointSelector": NAMED, "toPorts": [{"port": "80", "protocol": "TCP"}]},
}
CLUSTERWIDE = "CiliumClusterwideNetworkPolicy", ""
SELECTING = {
    "subject": cilium(endpointSelector=NAMED, ingress=[{}]),
    "peer with a source": cilium(egressDeny=[{"toEndpoints": [{"matchLabels": {f"k8s:{POD_NAME}": "web-0"}}]}]),
    "NotIn": cilium(ingress=[{"fromEndpoints": [expression("NotIn", values=["web-1"])]}]),
    "DoesNotExist": cilium(*CLUSTERWIDE, ingress=[{"fromEndpoints": [expression("DoesNotExist")]}]),
    "host policy": cilium(*CLUSTERWIDE, nodeSelector={}, ingressDeny=[{"fromEndpoints": [NAMED]}]),
    "NetworkPolicy": kubernetes({"podSelector": NAMED}),
    "ClusterNetworkPolicy": cluster_policy("case", ingress("Deny", {"pods": {"podSelector": NAMED}})),
    "egress gateway": cilium("CiliumEgressGatewayPolicy", "")
    | {"spec": {"selectors": [{"podSelector": expression("Exists")}], **GATEWAY}},
    "redirect": cilium("CiliumLocalRedirectPolicy") | {"spec": REDIRECT},
    "Service": cilium("Service")
    | {"apiVersion": "v1", "spec": {"selector": NAMED["matchLabels"], "ports": [{"port": 80}]}},
}


@pytest.mark.parametrize("name", SELECTING)
@in_fake_time
async def test_label_is_part_of_the_identity_exactly_while_an_object_selects_by_it(name):
    cache = cache_with(SELECTING[name])
    assert (await publish(cache)).endpoint.omitted_labels == ("k8s:pod-template-hash=1",)
    cache.delete(stored(SELECTING[name])[0])
    assert (await publish(cache)).ignored_labels == ("k8s:pod-template-hash=1", f"k8s:{POD_NAME}=web-0")


@in_fake_time
async def test_selector_leaves_the_identities_of_other_namespaces_alone():
    cache = cache_with(cilium(namespace="lab", endpointSelector=NAMED, ingress=[{}]))
    assert f"k8s:{POD_NAME}=web-0" in (await publish(cache)).ignored_labels


@pytest.mark.parametrize(
    ("rule", "label"),
    [
        ("!app", "k8s:app=web"),
        ("tier", "k8s:app=web"),
        (r"!io\.cilium\.k8s\.namespace\.labels\.team", "k8s:io.cilium.k8s.namespace.labels.team=red"),
    ],
)
@in_fake_time
async def test_selector_overrides_the_own_label_rules(rule, label):
    peer = {"podSelector": {"matchLabels": {"app": "web"}}, "namespaceSelector": {"matchLabels": {"team": "red"}}}
    with_peer = await publish(cache_with(kubernetes(peer), rules=[rule]))
    assert label in with_peer.identity_labels
    assert label in (await publish(cache_with(rules=[rule]))).ignored_labels


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        (cluster_policy("case", egress("Accept", {"networks": ["10.0.0.0/24", "10.0.0.9/32"]})), "10.0.0.9/32"),
        (kubernetes({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.8/30"]}}), "10.0.0.8/30"),
        (kubernetes({"ipBlock": {"cidr": "10.0.0.0/8"}}), ""),
        (kubernetes({"ipBlock": {"cidr": "10.0.1.0/24"}}), ""),
        (cilium(egress=[{"toCIDR": ["10.0.0.9/32"]}]), ""),
    ],
)
@in_fake_time
async def test_identity_names_the_longest_prefix_that_contains_only_some_pods(document, expected):
    labels = (await publish(cache_with(document))).identity_labels
    assert "".join(each.partition("=")[2] for each in labels if NETWORK_KEYS[4] in each) == expected


def test_only_keys_of_selectors_that_cover_remote_clusters_are_shared():
    remote = {"matchLabels": {"pod-template-hash": "1", "io.cilium.k8s.policy.cluster": "west"}}
    cache = cache_with(cilium(ingress=[{"fromEndpoints": [NAMED, remote]}]))
    assert cache.criteria.shared == (("shop", "pod-template-hash"),)
    everywhere = {"apiVersion": "cilia.io/v1", "kind": "CiliaEnforcement", "metadata": {"name": "cluster"}}
    cache.put(*stored(everywhere | {"spec": {"peerClusters": "all"}}), Revision(3))
    assert cache.criteria.shared == (("shop", "pod-template-hash"), ("shop", POD_NAME))


@in_fake_time
async def test_key_that_a_remote_cluster_selects_by_counts_and_is_not_shared_back():
    cache = cache_with()
    cache.put(KEYS.remote_selectors + "west/keys", msgspec.json.encode([("shop", POD_NAME)]), Revision(3))
    assert f"k8s:{POD_NAME}=web-0" in (await publish(cache)).identity_labels
    assert cache.criteria.shared == ()


@in_fake_time
async def test_pod_keeps_the_labels_of_its_identity_in_a_rebuilt_etcd_that_lacks_the_policies():
    networks = cluster_policy("case", egress("Deny", {"networks": ["10.0.0.9/32"]}))
    before = await publish(cache_with(SELECTING["subject"], networks))
    requests, _, incarnation = await service()
    requests = replace(requests, barrier=cast(Any, SimpleNamespace(is_recovering=True, is_rebuilt=True)))
    request = PublishEndpoint(
        row(namespace="shop", identity=Identity(270)), LABELS, incarnation, before.identity_labels
    )
    after = await requests.publish(request)
    assert (after.endpoint.identity, after.identity_labels) == (270, before.identity_labels)
    foreign = msgspec.structs.replace(request, identity_labels=(*before.identity_labels, "k8s:role=admin"))
    assert "k8s:role=admin" not in (await requests.publish(foreign)).identity_labels


@in_fake_time
async def test_network_label_and_malformed_criterion_are_refused():
    with pytest.raises(Refused, match="reserved for the networks"):
        await publish(cache_with(), (*LABELS, f"k8s:{NETWORK_KEYS[4]}=10.0.0.0/24"))
    requests, _, _ = await service()
    for text in ("label", "colour//a", "network//10.0.0.1/8"):
        with pytest.raises(Refused, match="pod_criteria"):
            await requests.prefixes(AllocatePrefixes((), pod_criteria=(text,)))
