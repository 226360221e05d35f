"""Tests how valid Services and other load-balancing objects are parsed."""

import json
from itertools import product

import pytest

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.service_objects import ListedBackend, PoolSpec, ServiceSpec, SliceSpec
from cilia.contracts.services import (
    Affinity,
    Algorithm,
    BackendState,
    Balancing,
    Forwarding,
    HealthCheck,
    Preference,
    ServicePort,
    ServiceType,
)
from cilia.model.balancing.parse import parse_objects
from tests.unit.model.balancing.texts import REFERENCE, balancer, pool, read, service, sliced

KUBECTL = """\
apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      kubectl.kubernetes.io/last-applied-configuration: |
        {"apiVersion":"v1","kind":"Service"}
      prometheus.io/port: "9153"
      service.kubernetes.io/topology-mode: Auto
    creationTimestamp: "2026-01-31T12:00:00Z"
    labels:
      kubernetes.io/name: CoreDNS
    name: kube-dns
    namespace: kube-system
    resourceVersion: "271"
    uid: 0b7c7f0e-5a53-4a0c-9d0b-3f1f6c1f2a11
  spec:
    clusterIP: 10.96.0.10
    clusterIPs:
    - 10.96.0.10
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: SingleStack
    ports:
    - name: dns
      port: 53
      protocol: UDP
      targetPort: 53
    - appProtocol: domain
      name: dns-tcp
      port: 53
      protocol: TCP
      targetPort: 53
    publishNotReadyAddresses: true
    selector:
      k8s-app: kube-dns
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      endpoints.kubernetes.io/last-change-trigger-time: "2026-01-31T12:00:00Z"
    generateName: kube-dns-
    generation: 1
    labels:
      endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
      kubernetes.io/service-name: kube-dns
    name: kube-dns-x7k2p
    namespace: kube-system
    ownerReferences:
    - apiVersion: v1
      controller: true
      kind: Service
      name: kube-dns
  ports: null
kind: List
metadata:
  resourceVersion: ""
"""


def test_service_manifest_needs_only_name_and_port() -> None:
    assert read(service()) == ServiceSpec(name="web", namespace="default", ports=(ServicePort("", 6, 80),))


def test_all_fields_of_example_service_are_parsed() -> None:
    assert read(REFERENCE[0]) == ServiceSpec(
        name="web",
        namespace="shop",
        type=ServiceType.LOAD_BALANCER,
        ports=(ServicePort("http", 6, 80, "http", 30080, 8080), ServicePort("dns", 17, 53)),
        labels={"tier": "front"},
        selector={"app": "web"},
        backends=(
            ListedBackend("198.51.100.7"),
            ListedBackend("198.51.100.8", 8443, BackendState.MAINTENANCE, 50, "node-1", "east"),
        ),
        families=(4, 6),
        cluster_ips=("10.96.0.80",),
        external_ips=("203.0.113.5",),
        balancer_ips=("192.0.2.10", "2001:db8::10"),
        pool="public",
        sharing_key="front",
        sharing_namespaces=("*",),
        allocates_node_ports=False,
        health_port=30999,
        balancing=Balancing(
            algorithm=Algorithm.MAGLEV,
            maglev_size=1021,
            affinity_seconds=600,
            source_ranges=("198.18.0.0/15",),
            denies_ranges=True,
            internal_local=True,
            external_local=True,
            preference=Preference.SAME_ZONE,
            rejects=False,
            forwarding=Forwarding.DSR,
            check=HealthCheck("/healthz", 8081, 5.0, 0.5, rise=1, fall=4),
        ),
    )


def test_example_endpoint_slice_and_ip_pool_are_parsed() -> None:
    backend = ListedBackend(
        "10.0.1.7", 0, BackendState.TERMINATING, 10, "node-1", "east", "web-7", ("east",), ("node-1",)
    )
    assert read(REFERENCE[1]) == SliceSpec(
        name="web-canary", namespace="shop", service="web", ports={"http": 8080}, backends=(backend,)
    )
    assert read(REFERENCE[2]) == PoolSpec(
        name="public",
        ranges=(("192.0.2.1", "192.0.2.254"), ("2001:db8::10", "2001:db8::ff")),
        selector="io.kubernetes.service.namespace in (shop),tier in (front)",
        announces=True,
    )


@pytest.mark.parametrize(
    ("notes", "wanted"),
    [
        ("service.cilium.io/global: 'True', service.cilium.io/affinity: none", Balancing(is_global=True)),
        ("service.cilium.io/global: 'false', io.cilium/global-service: 'true'", Balancing()),
        (
            "io.cilium/global-service: 'true', io.cilium/shared-service: 'false', io.cilium/service-affinity: Remote",
            Balancing(is_global=True, is_shared=False, cluster_affinity=Affinity.REMOTE),
        ),
        ("service.cilia.io/clusters: 'west, east,west'", Balancing(clusters=("east", "west"))),
    ],
)
def test_global_service_annotations_are_parsed_as_in_cilium(notes: str, wanted: Balancing) -> None:
    assert read(service(notes=notes)).balancing == wanted


def test_service_manifest_from_kubectl_is_parsed_ignoring_resource_version() -> None:
    dns, empty = parse_objects(KUBECTL)
    assert read(dns.document).ports == (ServicePort("dns", 17, 53, 53), ServicePort("dns-tcp", 6, 53, 53))
    assert empty.spec == SliceSpec(name="kube-dns-x7k2p", namespace="kube-system", service="kube-dns")
    assert parse_objects(KUBECTL.replace('"271"', '"272"')) == [dns, empty]


def test_endpoint_slice_conditions_default_to_ready_serving_and_not_terminating() -> None:
    """Covers all 27 combinations of true, false and absent."""
    draining = {(False, True, True), (False, None, True)}
    for values in product((True, False, None), repeat=3):
        given = {
            key: each for key, each in zip(("ready", "serving", "terminating"), values, strict=True) if each is not None
        }
        expected = "terminating" if values in draining else "unready" if values[0] is False else "active"
        assert read(sliced(f"conditions: {json.dumps(given)}")).backends[0].state == expected, given


@pytest.mark.parametrize(
    ("spec", "families", "addresses"),
    [
        ("clusterIP: ''", (), ()),
        ("clusterIP: 'FD00:96:0::1'", (6,), ("fd00:96::1",)),
        ("clusterIPs: ['fd00:96::1', 10.96.0.1]", (6, 4), ("fd00:96::1", "10.96.0.1")),
        ("ipFamilyPolicy: RequireDualStack", (4, 6), ()),
        ("ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv6]", (6, 4), ()),
        ("ipFamilyPolicy: PreferDualStack, ipFamilies: [IPv6], externalIPs: [192.0.2.1]", (6,), ()),
        ("clusterIP: None, clusterIPs: [None], ipFamilies: [IPv4]", (4,), ()),
    ],
)
def test_ip_families_are_derived_from_service_spec(
    spec: str, families: tuple[int, ...], addresses: tuple[str, ...]
) -> None:
    found = read(service(spec))
    assert (found.families, found.cluster_ips) == (families, addresses)
    assert (found.prefers_dual_stack, found.is_headless) == ("Prefer" in spec, "None" in spec)


@pytest.mark.parametrize(
    ("spec", "notes", "balancing"),
    [
        ("sessionAffinity: ClientIP", "", Balancing(affinity_seconds=10_800)),
        ("trafficDistribution: PreferClose", "", Balancing(preference=Preference.SAME_ZONE)),
        ("loadBalancerSourceRanges: [' 10.1.2.3/8', 10.0.0.0/8]", "", Balancing(source_ranges=("10.0.0.0/8",))),
        (
            "",
            "service.beta.kubernetes.io/load-balancer-source-ranges: '10.0.0.0/8, ::/0'",
            Balancing(source_ranges=("10.0.0.0/8", "::/0")),
        ),
        ("", "service.cilia.io/health-check: tcp", Balancing(check=HealthCheck())),
        ("", "service.cilia.io/health-check: http", Balancing(check=HealthCheck("/"))),
    ],
)
def test_lb_options_have_defaults_and_accept_legacy_names(spec: str, notes: str, balancing: Balancing) -> None:
    assert read(balancer(spec, notes)).balancing == balancing


def test_service_status_ips_are_used_only_for_third_party_lb_class() -> None:
    status = "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}, {ip: 192.0.2.2, ipMode: Proxy}, {hostname: a}]}}"
    foreign = read(balancer("loadBalancerClass: example.org/lb") + status)
    ours = read(balancer("loadBalancerClass: io.cilium/l2-announcer") + status)
    assert (foreign.balancer_class, foreign.balancer_ips) == ("example.org/lb", ("192.0.2.1",))
    assert (ours.balancer_class, ours.balancer_ips) == ("", ())


@pytest.mark.parametrize(
    ("block", "ends", "first", "last"),
    [
        ("cidr: 192.0.2.0/30", "Yes", 0, 3),
        ("cidr: 192.0.2.0/30", "No", 1, 2),
        ("cidr: 192.0.2.0/31", "No", 0, 1),
        ("start: 192.0.2.7", "No", 7, 7),
    ],
)
def test_lb_ip_pool_excludes_first_and_last_ip_only_from_large_enough_cidr(
    block: str, ends: str, first: int, last: int
) -> None:
    assert read(pool(f"{{{block}}}", f"allowFirstLastIPs: {ends}")).ranges == ((f"192.0.2.{first}", f"192.0.2.{last}"),)


@pytest.mark.parametrize(
    ("operator", "selected"),
    [
        ("In, values: [a, '']", ["x.io/tier=a", "x.io/tier="]),
        ("NotIn, values: [a]", ["x.io/tier=", "other=a"]),
        ("Exists", ["x.io/tier=a", "x.io/tier="]),
        ("DoesNotExist", ["other=a"]),
    ],
)
def test_lb_ip_pool_selector_converted_to_text_matches_expected_labels(operator: str, selected: list[str]) -> None:
    found = read(pool(spec=f"serviceSelector: {{matchExpressions: [{{key: x.io/tier, operator: {operator}}}]}}"))
    selector = LabelSelector.parse(found.selector)
    assert [each for each in ("x.io/tier=a", "x.io/tier=", "other=a") if selector.selects([each])] == selected
