"""Tests that a conflicting mesh member is rejected, naming the field and the other cluster."""

from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.identities import Numbering
from cilia.model.mesh.conflicts import find_conflict
from tests.unit.mesh.home import claims

OURS, OTHER, NEW = claims("a", 1), claims("b", 2, "10.2.0.0/16", "fd00:2::/48", nodes="172.16.0.0/16"), claims("c", 3)


@pytest.mark.parametrize(
    ("changes", "field", "other"),
    [
        ({"name": "a"}, "name", "a"),
        ({"version": 2}, "version", "a"),
        ({"numbering": Numbering(1)}, "cluster_id", "a"),
        ({"numbering": Numbering(2)}, "cluster_id", "b"),
        ({"numbering": Numbering(3, 9)}, "cluster_id_bits", "a"),
        ({"routing": "vxlan:8472"}, "routing", "a"),
        ({"pod_networks": ("10.1.2.0/24",)}, "pod_networks", "a"),
        ({"pod_networks": ("10.3.0.0/16", "fd00::/16")}, "pod_networks", "b"),
        ({"pod_networks": ("172.16.5.0/24",)}, "pod_networks", "b"),
        ({"node_networks": ("10.1.0.0/24",)}, "node_networks", "a"),
        ({"name": "b"}, "cluster_id", "b"),
        ({"name": "b", "numbering": Numbering(2), "pod_networks": ("10.2.0.0/17", "fd00:2::/48")}, "pod_networks", "b"),
    ],
)
def test_mesh_conflict_error_names_other_cluster(changes: dict[str, Any], field: str, other: str) -> None:
    """Covers IDs and names that are taken, a different ID width, and an ID that changed."""
    found = find_conflict(replace(NEW, **changes), OURS, [OTHER])
    assert found is not None
    assert (found.field, found.other) == (field, other)
    assert f" {other}" in found.text


@pytest.mark.parametrize("field", ["pod_networks", "node_networks"])
@pytest.mark.parametrize(
    "network",
    [
        *("0.0.0.0/0", "::/0", "2000::/3", "64.0.0.0/2", "127.0.0.0/24", "::1/128", "169.254.169.254/32", "fe80::/64"),
        *(
            "224.0.0.0/24",
            "ff02::/16",
            "::ffff:a01:0/112",
            "10.3.0.1/16",
            "10.3.0.0/255.255.0.0",
            "fd00::%1/64",
            "x" * 999,
        ),
    ],
    ids=lambda text: text[:24],
)
def test_invalid_mesh_network_is_rejected(field: str, network: str) -> None:
    found = find_conflict(replace(NEW, **{field: (network,)}), OURS, [])
    assert found is not None
    assert (found.field, found.value, found.other) == (field, network[:80], "")
    assert len(found.text) < 250


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"name": "b/../a"}, "name"),
        ({"numbering": Numbering(0)}, "cluster_id"),
        ({"numbering": Numbering(-1)}, "cluster_id"),
        ({"numbering": Numbering(256)}, "cluster_id"),
        ({"numbering": Numbering(3, 1 << 62)}, "cluster_id_bits"),
        ({"routing": "\x1b[2J"}, "routing"),
        ({"pod_networks": ()}, "pod_networks"),
        ({"pod_networks": tuple(f"10.{3 + n // 256}.{n % 256}.0/24" for n in range(257))}, "pod_networks"),
    ],
)
def test_invalid_mesh_membership_field_is_rejected(changes: dict[str, Any], field: str) -> None:
    found = find_conflict(replace(NEW, **changes), OURS, [])
    assert found is not None
    assert (found.field, found.other) == (field, "")


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"numbering": Numbering(255)},
        {"routing": "", "node_networks": ()},
        {"node_networks": OTHER.node_networks},
        {"name": "b", "numbering": Numbering(2), "pod_networks": ("10.2.0.0/15", "fd00:2::/48", "10.9.0.0/16")},
    ],
)
def test_mesh_conflict_check_accepts_shared_node_cidrs_and_empty_or_grown_clusters(changes: dict[str, Any]) -> None:
    assert find_conflict(replace(NEW, **changes), OURS, [OTHER]) is None
