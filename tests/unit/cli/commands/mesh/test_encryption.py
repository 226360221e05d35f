"""The mesh commands report a cluster that does not encrypt while another does."""

import pytest
from msgspec.structs import replace

from tests.unit.cli.commands.test_encrypt import OFF, ON, STATUS


@pytest.mark.parametrize(
    ("east", "west", "text"),
    [(ON, OFF, "west does not encrypt"), (OFF, ON, "east does not encrypt"), (ON, None, "whether west encrypts")],
)
def test_mesh_commands_report_when_only_one_cluster_encrypts(mesh, east, west, text):
    mesh.east.cluster.answers[STATUS], mesh.west.cluster.answers[STATUS] = east, west
    invitation = mesh.west.run("mesh", "invite", "east").out
    assert text in mesh.east.run("mesh", "connect", "--from", "-", "--dry-run", text=invitation).err
    assert text in mesh.east.run("mesh", "connect", "west").err
    run = mesh.east.run("mesh", "check")
    assert (run.code, text in run.out) == (1, True)


def test_mesh_commands_add_no_encryption_warning_when_both_clusters_encrypt(mesh):
    mesh.east.cluster.answers[STATUS] = mesh.west.cluster.answers[STATUS] = ON
    assert "encrypt" not in mesh.east.run("mesh", "connect", "west").err
    assert mesh.east.run("mesh", "check").code == 0
    mesh.east.cluster.answers[STATUS] = replace(ON, warnings=("south does not encrypt",))
    assert ["east", "WARNING", "south does not encrypt"] in mesh.east.run("mesh", "check").table
