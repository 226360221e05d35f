"""Tests the array encoding of rows, deltas and snapshots, whose fields may only be appended."""

from typing import Any

import hypothesis
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Struct
from msgspec.structs import fields

from cilia.contracts import gateway_routes, gateways
from cilia.contracts.announcements import (
    Announcements,
    Attributes,
    Bfd,
    Condition,
    Export,
    L2Rule,
    Peering,
    PeerOptions,
    ServiceChoice,
)
from cilia.contracts.distribution import Beacon, Delta, DeltaBatch, SnapshotChunk, SnapshotRequest
from cilia.contracts.egress import EgressNode, EgressPolicy, EgressSelector, GatewayGroup, GatewayNode
from cilia.contracts.host_policy import HostAssignment, Part
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.mesh import Cluster
from cilia.contracts.node_config import Override
from cilia.contracts.pod_names import PodNames
from cilia.contracts.pod_pools import PoolChoice
from cilia.contracts.redirects import Redirect, RedirectPort
from cilia.contracts.services import Backend, BackendKey, Balancing, HealthCheck, Service, ServicePort
from cilia.contracts.shared_rules import (
    Enforcement,
    LayeredSubject,
    LayerRule,
    LayerSelector,
    LayerSpec,
    Membership,
    SelectorText,
)
from cilia.contracts.tables import (
    Endpoint,
    EndpointKey,
    Finding,
    IdentityRow,
    Node,
    PodAddresses,
    PodKey,
    PolicyEntry,
    PolicyKey,
    PolicyObject,
    Pool,
    PoolBinding,
    PrefixRow,
    Staleness,
    SubjectKey,
    WireguardKey,
)
from cilia.contracts.workloads import Machine, Workload, WorkloadKey
from tests.property.examples import examples
from tests.unit.contracts.drawing import ROWS, fields_where, for_each, is_required, sample_of, structs_of, values_of

every_row = for_each(ROWS)

LAYOUTS: dict[type[Struct], tuple[str, ...]] = {
    EgressNode: ("labels",),
    EgressPolicy: ("name", "selectors", "destinations", "excluded", "groups", "unknown", "labels"),
    EgressSelector: ("pods", "nodes"),
    GatewayGroup: ("id", "nodes", "egress_ipv4", "egress_ipv6", "interface", "announce", "node_selector", "conflict"),
    GatewayNode: ("name", "ipv4", "is_draining"),
    Part: ("key", "digest", "specs"),
    HostAssignment: (
        "wanted",
        "attempt",
        "probation_seconds",
        "needs_author",
        "author_confirmed",
        "policies",
        "reported",
    ),
    Node: (
        "name",
        "ipv4",
        "ipv6",
        "labels",
        "pod_cidrs",
        "addresses",
        "draining",
        "in_kubernetes",
        "routing",
        "wireguard",
        "has_envoy",
    ),
    WireguardKey: ("slot", "public_key", "port", "since_ns"),
    Machine: ("labels", "pod_cidrs", "name"),
    Override: ("setting", "value", "source"),
    WorkloadKey: ("node", "namespace", "name"),
    Workload: ("uid", "labels", "namespace_labels", "service_account", "named_ports", "pools", "is_ready", "owner"),
    Staleness: ("since_ns", "dead_after_seconds"),
    IdentityRow: ("labels",),
    PrefixRow: ("identity",),
    Endpoint: (
        "node",
        "id",
        "identity",
        "ipv4",
        "ipv6",
        "namespace",
        "name",
        "named_ports",
        "dns_names",
        "owner",
        "membership",
    ),
    PodNames: ("namespace", "names", "addresses", "membership"),
    EndpointKey: ("node", "id"),
    PodKey: ("identity", "node", "id"),
    PodAddresses: ("ipv4", "ipv6", "since"),
    Pool: ("cidr", "block_prefix", "reserved", "excluded"),
    Finding: ("text", "since_ns"),
    PolicyKey: ("egress", "identity", "protocol", "port", "port_bits"),
    PolicyEntry: ("deny", "precedence", "cookie", "audit", "peer_set", "names", "layer7", "source"),
    Enforcement: ("mode", "audit", "admit_host", "probes_pass", "peer_clusters"),
    LayeredSubject: ("labels", "ports"),
    SelectorText: ("requirements", "clusters", "is_remote_only", "is_source_cidr"),
    LayerSelector: ("number", "selects_all_pods", "limits_pods", "text"),
    LayerRule: ("egress", "deny", "peers", "ports", "port_names", "fqdns", "dns", "authentication", "layer7"),
    LayerSpec: (
        "policy",
        "subject",
        "isolates_ingress",
        "isolates_egress",
        "audit",
        "selectors",
        "rules",
        "listed",
        "presumed",
    ),
    Membership: ("selectors", "ports", "is_host", "is_pod", "remoteness", "cluster"),
    PolicyObject: (
        "kind",
        "namespace",
        "name",
        "document",
        "author",
        "applied_ns",
        "traceparent",
        "owner",
        "file",
        "prefixes",
    ),
    SubjectKey: ("subject", "key"),
    Service: (
        "id",
        "generation",
        "type",
        "ports",
        "cluster_ips",
        "has_backends",
        "balancing",
        "external_ips",
        "balancer_ips",
        "announced_ips",
        "health_port",
        "pending",
        "is_imported",
    ),
    ServicePort: ("name", "protocol", "port", "target", "node_port", "host_port"),
    Balancing: (
        "algorithm",
        "maglev_size",
        "affinity_seconds",
        "source_ranges",
        "denies_ranges",
        "internal_local",
        "external_local",
        "preference",
        "rejects",
        "forwarding",
        "check",
    ),
    HealthCheck: ("path", "port", "interval_seconds", "timeout_seconds", "rise", "fall"),
    BackendKey: ("service", "address", "ports"),
    Backend: ("generation", "state", "weight", "node", "zone", "pod", "for_zones", "for_nodes", "checker"),
    Cluster: ("name", "cluster_id", "cluster_id_bits", "pod_networks", "is_local", "scale"),
    Announcements: ("l2", "peerings", "exports", "draining", "unknown"),
    Attributes: ("communities", "local_preference"),
    Bfd: ("interval_ms", "multiplier"),
    Condition: ("type", "status", "reason", "message", "is_problem"),
    Export: ("peer_config", "family", "attributes", "networks", "interface", "services", "aggregation"),
    L2Rule: ("name", "services", "interfaces"),
    PeerOptions: (
        "families",
        "port",
        "source_interface",
        "hold_seconds",
        "keepalive_seconds",
        "connect_retry_seconds",
        "multihop",
        "restart_seconds",
        "secret",
        "bfd",
    ),
    Peering: (
        "instance",
        "name",
        "local_asn",
        "peer_asn",
        "address",
        "gateway_family",
        "peer_config",
        "local_port",
        "local_address",
        "router_id",
        "options",
    ),
    ServiceChoice: ("balancer_class", "selector", "balancer_ips", "external_ips"),
    PoolChoice: ("ipv4", "ipv6", "requires_match"),
    Redirect: ("namespace", "name", "selector", "ports", "skips_backends", "address"),
    RedirectPort: ("protocol", "port", "target", "name"),
    PoolBinding: ("name", "labels", "pod_selector", "namespace_selector", "is_configured", "is_retired"),
    gateway_routes.BackendTls: ("server_name", "authorities", "dns_names", "uris"),
    gateway_routes.Cors: ("origins", "methods", "headers", "exposed", "allows_credentials", "max_age_seconds"),
    gateway_routes.Filters: ("request_headers", "response_headers", "redirect", "hostname", "path", "mirrors", "cors"),
    gateway_routes.GatewayRoute: (
        "source",
        "attachments",
        "rules",
        "created_seconds",
        "has_one_label_wildcards",
        "is_fallback",
    ),
    gateway_routes.HeaderChanges: ("set", "add", "remove"),
    gateway_routes.Match: ("path", "path_type", "method", "headers", "query", "grpc_lengths"),
    gateway_routes.NamedMatch: ("name", "value", "type"),
    gateway_routes.PathChange: ("value", "is_prefix"),
    gateway_routes.RequestMirror: ("upstream", "per_million"),
    gateway_routes.RequestRedirect: ("status", "scheme", "hostname", "port", "path"),
    gateway_routes.Retry: ("attempts", "codes", "backoff_ms"),
    gateway_routes.RouteAttachment: ("listener", "hostnames"),
    gateway_routes.RouteBackend: ("upstream", "weight", "filters", "problem"),
    gateway_routes.RouteRule: (
        "index",
        "matches",
        "backends",
        "filters",
        "name",
        "timeout_ms",
        "backend_timeout_ms",
        "problem",
        "retry",
    ),
    gateway_routes.Upstream: ("service", "port", "protocol", "tls"),
    gateways.GatewayKey: ("gateway", "name"),
    gateways.GatewayListener: (
        "source",
        "name",
        "port",
        "protocol",
        "hostname",
        "certificates",
        "client_authorities",
        "allows_unverified_clients",
        "is_closed",
    ),
    gateways.GatewayObjectStatus: (
        "generation",
        "conditions",
        "listeners",
        "parents",
        "addresses",
        "attached_listener_sets",
        "gateways",
        "warnings",
    ),
    gateways.GatewayOptions: ("source", "client_certificate", "trusted_hops", "expects_proxy_protocol"),
    gateways.GatewayPart: ("value",),
    gateways.GatewayWorkload: ("source", "service", "replicas", "secrets", "labels", "annotations", "is_imported"),
    gateways.ListenerStatus: ("name", "conditions", "supported_kinds", "attached_routes"),
    gateways.ParentStatus: ("reference", "conditions"),
    Beacon: ("epoch", "since", "sequence", "heads"),
    SnapshotRequest: ("epoch", "since", "at_least"),
    Delta: ("epoch", "previous", "sequence", "upserts", "removes", "part", "parts", "batch", "together"),
    DeltaBatch: ("deltas",),
    SnapshotChunk: ("epoch", "sequence", "since", "part", "last", "upserts", "removes"),
}
"""Order of the fields on the wire and in etcd; it may only grow at the end."""


def tag_of(kind: type[Struct]) -> list[object]:
    """Return what precedes the fields of a row that is a member of a union."""
    return [tag] if (tag := kind.__struct_config__.tag) else []


@pytest.mark.parametrize("kind", LAYOUTS, ids=lambda kind: kind.__name__)
def test_state_table_row_field_order_is_stable(kind: type[Struct]) -> None:
    layout = LAYOUTS[kind]
    assert kind.__struct_fields__[: len(layout)] == layout


def test_every_state_table_row_type_has_recorded_field_order() -> None:
    assert [kind.__name__ for kind in ROWS if kind not in LAYOUTS] == []


@settings(max_examples=examples(100), suppress_health_check=list(hypothesis.HealthCheck), deadline=None)
@given(row=st.one_of(*map(structs_of, ROWS)))
def test_random_state_table_row_round_trips_through_msgpack(row: Struct) -> None:
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(row), type=type(row)) == row


@every_row
def test_sample_state_table_row_round_trips_through_msgpack_and_json(kind: type[Struct]) -> None:
    row = sample_of(kind)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(row), type=kind) == row
    assert msgspec.json.decode(msgspec.json.encode(row), type=kind) == row


@every_row
def test_state_table_row_from_older_version_gets_defaults_for_new_fields(kind: type[Struct]) -> None:
    row = sample_of(kind)
    values = as_array(row)
    least = len(list(fields_where(kind, is_required)))
    for length in range(least, len(values)):
        found = msgspec.msgpack.decode(msgspec.msgpack.encode([*tag_of(kind), *values[:length]]), type=kind)
        assert as_array(found)[:length] == values[:length]
        for field in fields(kind)[length:]:
            default = field.default if field.default is not msgspec.NODEFAULT else field.default_factory()
            assert getattr(found, field.name) == default


@every_row
def test_extra_fields_in_state_table_row_from_newer_version_are_ignored(kind: type[Struct]) -> None:
    row = sample_of(kind)
    longer = [*tag_of(kind), *as_array(row), "appended", {"later": 1}]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(longer), type=kind) == row


@every_row
def test_required_fields_precede_optional_fields_in_state_table_rows(kind: type[Struct]) -> None:
    required = [is_required(field) for field in fields(kind)]
    assert required == sorted(required, reverse=True)


@every_row
def test_state_table_row_that_lacks_a_required_field_is_refused(kind: type[Struct]) -> None:
    values = as_array(sample_of(kind))
    least = len(list(fields_where(kind, is_required)))
    if least:
        with pytest.raises(
            msgspec.ValidationError, match=f"Expected `array` of at least length {len(tag_of(kind)) + least}"
        ):
            msgspec.msgpack.decode(msgspec.msgpack.encode([*tag_of(kind), *values[: least - 1]]), type=kind)


def test_state_deltas_and_snapshots_round_trip_through_msgpack() -> None:
    key, row = sample_of(EndpointKey), sample_of(Endpoint)
    delta = Delta(1, 5, 6, ((key, row),), (key,), together=True)
    for kind, message in (
        (Delta[EndpointKey, Endpoint], delta),
        (DeltaBatch[EndpointKey, Endpoint], DeltaBatch((("7", delta),))),
        (SnapshotChunk[EndpointKey, Endpoint], SnapshotChunk(1, 6, 0, 0, True, ((key, row),), (key,))),
    ):
        assert msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=kind) == message


@given(heads=values_of(dict[str, int]))
def test_state_publisher_heartbeat_round_trips_through_msgpack(heads: dict[str, int]) -> None:
    beacon = Beacon(1, 5, 9, heads)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(beacon), type=Beacon) == beacon


def test_equal_state_table_keys_have_equal_hashes() -> None:
    def key(port: int) -> SubjectKey:
        return SubjectKey(Identity(300), PolicyKey(True, Identity(400), 6, port, 16))

    assert len({key(80), key(80), key(81)}) == 2
    assert hash(EndpointKey(NodeName("n"), EndpointId(1))) == hash(EndpointKey(NodeName("n"), EndpointId(1)))


@pytest.mark.parametrize(
    ("blocks", "gateways"),
    [
        ((), ()),
        (("10.244.0.0/26",), ("10.244.0.1",)),
        (("10.244.0.0/26", "10.244.9.64/26"), ("10.244.0.1",)),
        (("fd00:10::/64", "10.244.0.64/26"), ("fd00:10::1", "10.244.0.65")),
        (("10.244.0.64/26", "fd00:10::/64", "fd00:11::/64"), ("10.244.0.65", "fd00:10::1")),
    ],
)
def test_node_gateway_is_first_usable_ip_of_first_pod_cidr_per_ip_family(
    blocks: tuple[str, ...], gateways: tuple[str, ...]
) -> None:
    assert Node(NodeName("n1"), "172.31.0.1", pod_cidrs=blocks).gateways == gateways


def as_array(row: Struct) -> list[Any]:
    """Return a row's fields in the order in which they travel."""
    return [getattr(row, name) for name in row.__struct_fields__]
