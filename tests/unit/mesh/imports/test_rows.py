"""Tests that imported records within their cluster's ranges are converted, and all others
rejected.
"""

import json
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.identities import Numbering
from cilia.contracts.labels import CLUSTER
from cilia.contracts.mesh import SharedBackend
from cilia.contracts.tables import Endpoint, Node, WireguardKey
from cilia.runtime.net.spans import Span
from services.mesh.imports.bounds import ImportBounds
from services.mesh.imports.networks import Networks, parse_canonical_ip
from services.mesh.imports.rows import Candidate, Refusal, as_exported, read_row, unknown_pod_identity
from tests.unit.mesh.imports.exports import BOUNDS, FIRST, SMALL, Row, backend, endpoint, identity, membership, node

OURS = f"k8s:{CLUSTER}=b;"


def stored(row: Row) -> bytes:
    found = read_row(BOUNDS, *row)
    assert isinstance(found, Candidate), found
    return found.value


def test_mesh_import_adds_cluster_name_prefix_and_label_to_objects() -> None:
    assert msgspec.json.decode(stored(endpoint()), type=Endpoint).node == "b/n1"
    assert msgspec.json.decode(stored(backend(node="n1")), type=SharedBackend).node == "b/n1"
    assert stored(identity(0, "named-port:http/TCP/80=;k8s:app=web;")).decode() == (
        f"k8s:app=web;{OURS}named-port:http/TCP/80=;"
    )
    assert unknown_pod_identity(BOUNDS) == (f"identities/{2 << 16 | 255}", OURS.encode())


def test_mesh_import_drops_named_ports_of_pod() -> None:
    ports = tuple((f"{each:063}", "t" * 50, 80) for each in range(250))
    assert stored(endpoint(named_ports=ports)) == stored(endpoint())


def test_mesh_import_drops_node_labels_and_out_of_range_addresses() -> None:
    further = ("172.17.0.1", "10.1.0.1", *(f"192.168.3.{each}" for each in range(20)))
    row = msgspec.json.decode(stored(node(labels=("zone=a",), addresses=further, in_kubernetes="x")), type=Node)
    assert (row.name, row.labels, row.in_kubernetes, row.addresses) == ("b/n1", (), "", further[2:18])


@pytest.mark.parametrize("row", [*SMALL, backend(node="n1"), identity(0, '["b/x=;')], ids=lambda row: row[0])
def test_object_imported_from_mesh_round_trips_through_storage(row: Row) -> None:
    assert stored((row[0], as_exported("b", row[0], stored(row)))) == stored(row)


FORGED: dict[str, tuple[Row, str]] = {
    "our identity": ((f"identities/{1 << 16 | 300}", b"k8s:a=b;"), "is outside its cluster's range, 131328 to 196607"),
    "the host's identity": (("identities/1", b"k8s:a=b;"), "outside its cluster's range"),
    "its unknown pod": (identity(-1), "outside its cluster's range"),
    "the next cluster's": (identity(65_280), "outside its cluster's range"),
    "a second spelling": ((f"identities/0{FIRST}", b"k8s:a=b;"), "outside its cluster's range"),
    "a huge number": ((f"identities/{'9' * 9000}", b"k8s:a=b;"), "outside its cluster's range"),
    "reserved": (identity(0, "reserved:host=;"), "label 'reserved:host' is not a pod label"),
    "hidden reserved": (identity(0, "k8s:reserved:host=;"), "is not a pod label"),
    "cidr": (identity(0, "cidr:10.0.0.0/8=;"), "is not a pod label"),
    "node": (identity(0, "node:zone=a;"), "is not a pod label"),
    "our label": (identity(0, f"k8s:a=b;k8s:{CLUSTER}=a;"), "reserved for the cluster name"),
    "our label, by another source": (identity(0, f"container:{CLUSTER}=a;"), "reserved for the cluster name"),
    "no labels": (identity(0, OURS), "are missing"),
    "a port that is none": (identity(0, "named-port:http/TCP/99999=;"), "not a valid named port"),
    "no room for our label": (identity(0, "".join(f"k8s:{n}=;" for n in range(256))), "at most 256"),
    "an escape": (identity(0, "k8s:a=\x1b[2J;"), "failed to decode"),
    "another's name": (node(name="n2"), "does not match its key"),
    "a third cluster's node": (("nodes/c/n1", node(name="c/n1")[1]), "name 'c/n1' is invalid"),
    "our pod as a node": (node(ipv4="10.1.0.5"), "ipv4 '10.1.0.5' is outside of its node networks; if this"),
    "a short key": (node(wireguard=(WireguardKey(0, "AAAA", 51871),)), "public_key 'AAAA' must be the base64"),
    "a negative key step": (("encryption/progress", b'{"step":{"key_step":-1}}'), "key_step '-1' must be"),
    "a second progress": (("encryption/more", b"{}"), "must be 'progress'"),
    "no address": (node(ipv4="", ipv6="fd99::1"), "is missing"),
    "the wrong family": (node(ipv6="192.168.2.1"), "wrong address family"),
    "a zone": (node(ipv6="fd99::1%eth0"), "is not an IP address"),
    "our block": (node(pod_cidrs=("10.1.0.0/24",)), "outside of its pod networks"),
    "more than its network": (node(pod_cidrs=("10.2.0.0/15",)), "outside of its pod networks"),
    "a block without a gateway": (node(pod_cidrs=("10.2.0.1/32",)), "too small for pods"),
    "a block twice": (node(pod_cidrs=("10.2.0.0/24",) * 2), "duplicate block"),
    "another routing": (node(routing="native"), "routing 'native' does not match the mesh's routing mode, vxlan:8472"),
    "our pod": (endpoint(ipv4="10.1.0.5"), "outside of its pod networks"),
    "our pod in disguise": (endpoint(ipv6="::ffff:10.1.0.5"), "canonical form"),
    "another key": (endpoint(id=6), "do not match its key"),
    "a pod of our identity": (endpoint(identity=1 << 16 | 300), "is outside its cluster's range"),
    "a huge identity": (endpoint(identity=10**40), "is outside its cluster's range"),
    "a huge id": (endpoint(70_000), "1 to 65535"),
    "a bad name": (endpoint(name="a b"), "name 'a b' is not a valid name"),
    "a pod that loadbalancer can't read": (backend(pod="shop/web"), "pod 'shop/web' is not a valid name"),
    "our pod as a backend": (backend("10.1.0.5"), "outside of its networks"),
    "the metadata service": (backend("169.254.169.254"), "outside of its networks"),
    "another service": (backend(service="shop/db"), "do not match its key"),
    "a weight": (backend(weight=1 << 16), "weight"),
    "a port": (backend(ports=(("http", 6, -1),)), "port"),
    "a third's node": (backend(node="c/n1"), "not a valid node name"),
    "no JSON": (("nodes/n1", b"{"), "failed to decode"),
    "no UTF-8": (("nodes/n1", b'["\xff",""]'), "failed to decode"),
    "deep JSON": (("backends/a/b/c", b'{"x":' + b"[" * 30_000), "failed to decode"),
    "10 MB": (("nodes/n1", b" " * 10_000_000), "larger than 32,768 bytes"),
}


@pytest.mark.parametrize(("row", "words"), FORGED.values(), ids=FORGED)
def test_mesh_import_rejects_forged_object_with_short_printable_reason(row: Row, words: str) -> None:
    """Covers rows of other clusters, keys that contradict their values, and malformed rows."""
    found = read_row(BOUNDS, *row)
    assert isinstance(found, Refusal)
    assert words in found.reason
    assert found.reason.isprintable()
    assert len(found.reason) < 300


TEXTS = st.builds(
    "{}{}".format,
    st.sampled_from(["", "n1", "b/n1", "10.2.1.0", "10.1.0.0", "192.168.2.1", "fd00:2::", "FD99::1", "\0", "\ud800"]),
    st.sampled_from(["", "/0", "/24", "/64", "/129", "%x", "\n"]),
)
ATOMS = st.none() | st.integers() | TEXTS
ANYTHING = ATOMS | st.lists(TEXTS | st.tuples(ATOMS, ATOMS, ATOMS), max_size=2)


@settings(max_examples=200)
@given(st.sampled_from([node(), endpoint(), backend()]), st.data(), ANYTHING)
def test_mesh_import_never_accepts_out_of_range_address_from_fuzzed_input(
    row: Row, data: st.DataObject, other: Any
) -> None:
    """Fuzzes each field of the exported rows."""
    fields = json.loads(row[1])
    fields[data.draw(st.sampled_from(list(fields) if isinstance(fields, dict) else range(len(fields))))] = other
    found = read_row(BOUNDS, row[0], json.dumps(fields).encode())
    if isinstance(found, Candidate):
        its = Networks.from_cidrs((*BOUNDS.membership.pod_networks, *BOUNDS.membership.node_networks))
        assert all(its.holds(each, each) for each in found.addresses)
        assert all(BOUNDS.pods.holds(*each) for each in found.blocks)
        assert stored((row[0], as_exported("b", row[0], found.value))) == found.value


def test_cidr_containment_and_overlap_checks_are_per_ip_family() -> None:
    networks = Networks.from_cidrs(["10.0.0.0/8", "10.1.0.0/16", "::/64"])
    assert networks.holds(*Span.of("10.200.0.0/16"))
    assert not networks.holds(*Span.of("10.0.0.0/7"))
    assert networks.overlaps(*Span.of("8.0.0.0/6"))
    assert not networks.overlaps(parse_canonical_ip("11.0.0.0"), parse_canonical_ip("255.255.255.255"))


def test_mesh_import_rejects_overlapping_ips_only_in_pod_cidrs_of_local_nodes() -> None:
    ours = membership("a", pod_networks=("10.1.0.0/16", "10.2.0.0/17"))
    bounds = ImportBounds.of(membership(), ours, ["10.1.0.0/24", "10.2.1.0/26"])
    assert [isinstance(read_row(bounds, *row), Refusal) for row in (node(1), backend(), node(2))] == [True, True, False]


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"numbering": Numbering(1)}, "its cluster_id is 1, not 2"),
        ({"numbering": Numbering(2, 9)}, "its cluster_id_bits is 9, not 8"),
        ({"version": 2}, "its version is 2, not 1"),
        ({"routing": "native"}, "its routing is native, not vxlan:8472"),
        ({"routing": ""}, ""),
        ({"pod_networks": ("10.0.0.0/8",)}, ""),
    ],
)
def test_mesh_import_rejects_changed_cluster_id_or_id_width_with_reason(changes: dict[str, Any], words: str) -> None:
    """A changed cluster ID or ID width is refused, so old and new identities never mix."""
    assert BOUNDS.describe_mismatch(msgspec.json.encode(membership(**changes))).partition(";")[0] == words


def test_mesh_import_accepts_backend_with_1000_ports() -> None:
    ports = tuple((f"media-{number}", 17, number) for number in range(10_000, 11_000))
    assert msgspec.json.decode(stored(backend(ports=ports)), type=SharedBackend).ports == ports
