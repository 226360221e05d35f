"""The example of docs/operations/sizing.md works as printed."""

import os

import pytest

from cilia.cli.localcluster.cluster import remove
from cilia.cli.localcluster.layout import Layout
from laboratory.command_line import cilia
from tools.tree import ROOT


@pytest.mark.cluster
def test_sizing_guide_example_runs():
    section = (ROOT / "docs/operations/sizing.md").read_text().partition("### On a local cluster")[2]
    name, printed = f"small-{os.getpid()}", ""
    try:
        for line in section.split("```")[1].replace("small", name).splitlines()[1:]:
            done = cilia(*line.split()[1:], timeout_seconds=180)
            assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
            printed += done.stdout
    finally:
        remove(Layout(name))
    assert "info policy cilia.bus.rpc.settings: settings changed" in printed
