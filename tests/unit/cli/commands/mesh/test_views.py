"""``cilia mesh status`` and ``check``."""

import time
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.mesh import Reach, Standing
from tests.unit.cli.commands.mesh.conftest import Mesh

DAY_NS = 86_400 * 10**9


def faults(mesh: Mesh, *others: str) -> list[tuple[str, str, str]]:
    run = mesh.east.run("mesh", "check", *others, "-o", "json")
    found = [(each["part"], each["level"], each["detail"]) for each in run.json if each["level"] != "ok"]
    assert run.code == bool(found)
    return found


def test_mesh_status_lists_each_cluster_with_not_ready_reason(full: Mesh) -> None:
    silent = Standing(Reach.SILENT, "no route", is_draining=True)
    full.east.remotes["north"] = replace(
        full.east.remotes["north"], standing=silent, age_seconds=400, refused=7, refusals=("nodes/x: ours",)
    )
    assert full.east.run("mesh", "status").table[1:] == [
        ["east", "1", "local", "-", "2", "3", "4", "5", "-", "-", "10.1.0.0/16", "east:2378"],
        ["west", "2", "ready", "0s", "1", "2", "3", "4", "0", "-", "10.2.0.0/16", "west:2378"],
        ["north", "3", "silent,draining", "6m", "1", "2", "3", "4", "7", "-", "10.3.0.0/16", "north:2378"],
        ["north: no route"],
        ["north: refused nodes/x: ours"],
    ]
    assert full.east.run("mesh", "status", "-o", "name").out.split() == ["east", "west", "north"]
    assert full.east.run("mesh", "status", "-o", "json").json["remotes"][1]["standing"]["reach"] == "silent"


def test_mesh_check_passes_healthy_mesh_even_if_remotes_cannot_be_queried(full: Mesh) -> None:
    assert len(full.east.run("mesh", "check").table) == 1 + 6
    assert faults(full) == []
    full.contexts.unlink()
    assert faults(full) == []
    assert full.east.run("mesh", "check", "west").code == 2


@pytest.mark.parametrize(
    ("fields", "level", "said"),
    [
        (
            {"standing": Standing(Reach.SILENT, "no route"), "age_seconds": 70},
            "error",
            "silent, last contact 70s ago; no route",
        ),
        (
            {"standing": Standing(), "age_seconds": None},
            "error",
            "connecting; check that north:2378 is reachable from the mesh component",
        ),
        ({"refused": 2, "refusals": ("a: b",)}, "warning", "2 imported rows refused; a: b"),
        ({"expires_ns": time.time_ns() + 9 * DAY_NS}, "warning", "'cilia --cluster west mesh rotate north' renews it"),
        ({"expires_ns": DAY_NS}, "error", "its certificate expired on 1970"),
    ],
)
def test_mesh_check_finds_fault_between_two_remote_clusters(
    full: Mesh, fields: dict[str, Any], level: str, said: str
) -> None:
    full.west.remotes["north"] = replace(full.west.remotes["north"], **fields)
    ((part, found, detail),) = faults(full)
    assert (part, found, said in detail) == ("west <- north", level, True)


def test_one_sided_or_missing_mesh_connection_is_reported_with_fix_command(full: Mesh) -> None:
    del full.west.remotes["north"]
    assert faults(full) == [
        (
            "west <- north",
            "error",
            "one-sided: north is connected to west, but not the reverse; "
            "'cilia --cluster west mesh connect north' completes the connection",
        )
    ]
    del full.north.remotes["west"]
    assert [fault[:2] for fault in faults(full)] == [("north, west", "warning")]


def test_mesh_check_passes_after_cluster_leaves_mesh_completely(full: Mesh) -> None:
    for member in (full.east, full.west):
        member.run("mesh", "disconnect", "north")
    assert faults(full) == []


def test_mesh_check_reports_changed_cidrs_and_endpoints_and_their_conflicts(full: Mesh) -> None:
    """A cluster changes its networks or endpoints after it was connected."""
    full.north.membership = replace(full.north.membership, pod_networks=("10.2.0.0/17",))
    full.west.endpoints = ("moved:1",)
    found = {part: detail for part, _, detail in faults(full)}
    assert found.keys() == {"east <- north", "west <- north", "east <- west", "north <- west", "north, west"}
    assert found["east <- north"].startswith(
        "the configuration of cluster north has changed since east connected to it: "
        "north now has pods 10.2.0.0/17 instead of 10.3.0.0/16"
    )
    assert found["east <- west"].startswith(
        "the configuration of cluster west has changed since east connected to it: "
        "west now has its export endpoint at moved:1"
    )
    assert "10.2.0.0/17" in found["north, west"]


def test_mesh_check_reports_errors_of_cluster_that_has_not_joined_yet(mesh: Mesh) -> None:
    mesh.west.membership = replace(mesh.west.membership, numbering=mesh.east.membership.numbering)
    mesh.north.unfit = "it has no id"
    errors = [part for part, level, _ in faults(mesh, "west", "north") if level == "error"]
    assert errors == ["north", "east, west"]
    mesh.west.is_reached = False
    assert faults(mesh, "west")[0][:2] == ("west", "error")
