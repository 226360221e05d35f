"""Tests that an imported record is validated again exactly when a record that it depends on
changes.
"""

from typing import Any

import msgspec

from cilia.contracts.mesh_service import Counts
from cilia.contracts.tables import Node
from services.mesh.config import Config
from services.mesh.imports.admission import Admission, NodeAddresses, Rows
from services.mesh.imports.bounds import ImportBounds
from services.mesh.imports.networks import parse_canonical_ip
from services.mesh.imports.quota import Quota
from tests.unit.mesh.imports.exports import ROUTING, SMALL, backend, endpoint, gone, identity, keys_of, membership, node


class Mesh:
    """Admissions of b and c, which share their nodes' network with us."""

    def __init__(self, **settings: Any) -> None:
        self.addresses = NodeAddresses(self._suspect)
        config = Config(cluster="a", **settings)
        self.b, self.c = (Admission(ImportBounds(membership(n), ROUTING), Quota(config), self.addresses) for n in "bc")

    def _suspect(self, address: int) -> None:
        self.b.recheck_address(address)
        self.c.recheck_address(address)


def take(admission: Admission, *rows: tuple[str, bytes | None]) -> Rows:
    steps = admission.apply_changes(dict(rows))
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return dict(end.value)


def test_remote_cluster_endpoint_is_imported_only_while_its_node_and_identity_exist() -> None:
    b = Mesh().b
    assert take(b, endpoint(), identity()).keys() == keys_of(identity())
    assert b.refusals(5) == ("endpoints/n1/5: the endpoint refers to nodes/n1, which is missing or refused",)
    assert take(b, node()).keys() == keys_of(node(), endpoint())
    assert (b.counts, b.refused) == (Counts(1, 1, 1, 0), {})
    assert take(b, identity(0, "reserved:host=;")) == dict([gone(identity()), gone(endpoint())])


def test_remote_cluster_endpoint_outside_its_node_pod_cidrs_is_rejected() -> None:
    b = Mesh().b
    take(b, *SMALL, node(2), endpoint(6, ipv4="10.2.2.6"))
    assert b.refusals(5) == ("endpoints/n1/6: the endpoint has an address outside of its node's blocks",)
    changes = take(b, node(1, pod_cidrs=("10.2.2.0/24",)), node(2, pod_cidrs=("10.2.1.0/24",)))
    assert {key for key, value in changes.items() if value} == keys_of(node(1), node(2), endpoint(6))
    assert changes[endpoint()[0]] is None


def test_mesh_import_keeps_conflicting_pod_cidr_with_first_node_until_removed() -> None:
    b = Mesh().b
    take(b, node(2))
    assert take(b, node(1, pod_cidrs=("10.2.2.0/24",)), node(2, ipv4="192.168.2.9")).keys() == keys_of(node(2))
    assert take(b, gone(node(2))).keys() == keys_of(node(1), node(2))


def test_local_node_wins_address_conflict_with_earlier_remote_cluster_node() -> None:
    """A remote row never overrides the address of a local node."""
    mesh, rows = Mesh(), (*SMALL, backend("192.168.2.1"))
    take(mesh.b, *rows)
    mesh.addresses.set_local({parse_canonical_ip("192.168.2.1")})
    assert take(mesh.b) == dict(map(gone, (node(), endpoint(), backend("192.168.2.1"))))
    mesh.addresses.set_local(set())
    take(mesh.b)
    assert mesh.b.admitted.keys() == keys_of(*rows)


def test_address_claimed_by_two_remote_clusters_stays_with_first() -> None:
    mesh = Mesh()
    take(mesh.b, node())
    assert take(mesh.c, node(pod_cidrs=()), backend("192.168.2.1")) == {}
    assert "the address of a node of another cluster" in mesh.c.refused["nodes/n1"]
    for _ in mesh.b.apply_changes(dict([node(pod_cidrs=())])):
        assert take(mesh.c) == {}
    mesh.b.close()
    assert take(mesh.c).keys() == keys_of(node(), backend("192.168.2.1"))


def test_remote_node_is_imported_without_its_conflicting_secondary_address() -> None:
    mesh = Mesh()
    mesh.addresses.set_local({parse_canonical_ip("192.168.122.1")})
    take(mesh.b, node(addresses=("192.168.122.1", "192.168.7.1")), backend("192.168.122.1"))
    assert msgspec.json.decode(mesh.b.admitted["nodes/n1"].value, type=Node).addresses == ("192.168.7.1",)
    assert mesh.b.refused.keys() == keys_of(backend("192.168.122.1"))


def test_mesh_import_defers_objects_over_quota_without_evicting_others() -> None:
    b = Mesh(most_endpoints=2).b
    take(b, node(), identity(), endpoint(8), endpoint(9))
    assert take(b, endpoint(2), endpoint(3), node(ipv6="fd99::1")).keys() == keys_of(node())
    assert "limit of 2 endpoints (the mesh component's setting most_endpoints)" in b.refused["endpoints/n1/2"]
    assert take(b, gone(endpoint(9))).keys() == keys_of(endpoint(9), endpoint(2))


def test_mesh_import_limits_total_bytes_and_pod_cidrs() -> None:
    b = Mesh(most_bytes=400, most_blocks=1).b
    take(b, identity(1, f"k8s:a={'x' * 300};"))
    assert take(b, node(1), node(2)) == {}
    assert take(b, gone(identity(1))).keys() == keys_of(identity(1), node(1))


def test_mesh_import_validation_cost_per_change_is_independent_of_object_count() -> None:
    b = Mesh().b
    take(b, identity(), *map(node, range(10)), *(endpoint(each, on) for each in range(2, 50) for on in range(10)))
    judged = b.judged
    take(b, endpoint(77), node(3), ("later-kind/x", b"?"))
    assert (b.judged - judged, b.refused) == (1, {})


def test_mesh_import_keeps_no_state_for_deleted_objects() -> None:
    mesh, rows = Mesh(most_nodes=1), (*SMALL, node(2), endpoint(9, on=7), ("nodes/x", b"?"), backend("192.168.2.1"))
    take(mesh.b, *rows)
    take(mesh.b, *map(gone, rows))
    held = [each for each in (*vars(mesh.b).values(), *vars(mesh.addresses).values()) if isinstance(each, dict)]
    assert not any(any(each.values()) for each in held)
    assert (mesh.b.held_bytes, mesh.b.counts) == (0, Counts())
