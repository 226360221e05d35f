"""Tests that the import-linter contracts in pyproject.toml reject forbidden imports."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tools.tree import ROOT

PACKAGES = ("cilia", "services", "laboratory")
BROKEN = {
    "services.ipam.one": (
        "import services.identity.requests",
        "services.ipam is not allowed to import services.identity",
    ),
    "services.recorder.one": (
        "import services.agent.base.errors",
        "services.recorder is not allowed to import services.agent",
    ),
    "services.hubble.one": ("import cilia.cli.commands.output", "services is not allowed to import cilia.cli"),
    "cilia.client.one": ("import cilia.cli.commands.output", "cilia.client is not allowed to import cilia.cli"),
    "cilia.store.one": ("import services.ipam.errors", "cilia is not allowed to import services"),
    "cilia.table.one": ("import laboratory.wait", "cilia is not allowed to import laboratory"),
    "services.agent.one": ("import laboratory.wait", "services is not allowed to import laboratory"),
    "cilia.contracts.one": ("import cilia.runtime.errors", "cilia.contracts is not allowed to import cilia.runtime"),
    "cilia.contracts.two": ("import cilia.abi", "cilia.contracts is not allowed to import cilia.abi"),
    "cilia.model.policy.one": (
        "import cilia.kernel.datapath",
        "cilia.model is not allowed to import cilia.kernel",
    ),
    "cilia.model.policy.two": ("import asyncio", "cilia.model.policy is not allowed to import asyncio"),
    "cilia.kernel.one": ("import cilia.bus", "cilia.kernel is not allowed to import cilia.bus"),
    "cilia.table.two": ("import cilia.store.kvstore", "cilia.table is not allowed to import cilia.store"),
    "services.agent.core.policy.one": (
        "import services.agent.core.ipcache.maps",
        "services.agent.core.policy is not allowed to import services.agent.core.ipcache",
    ),
    "services.agent.core.routes.one": (
        "import services.agent.core.nat.subsystem",
        "services.agent.core.routes is not allowed to import services.agent.core.nat",
    ),
    "services.agent.base.datapath.drift.one": (
        "import services.agent.core.endpoint.store",
        "services.agent.base is not allowed to import services.agent.core",
    ),
    "services.agent.core.node.one": (
        "import services.agent.features.bgp",
        "services.agent.core is not allowed to import services.agent.features",
    ),
}
"""Module -> an import that one contract forbids, and the linter's verdict on it."""


def skeleton(root: Path) -> None:
    """Write our packages without a line of code: the modules by their names, and the contracts."""
    (root / "pyproject.toml").write_text((ROOT / "pyproject.toml").read_text())
    for package in PACKAGES:
        for module in (ROOT / package).rglob("*.py"):
            empty = root / module.relative_to(ROOT)
            empty.parent.mkdir(parents=True, exist_ok=True)
            empty.touch()
    exceptions = re.findall(r'"([\w.]+) -> ([\w.]+)"', (root / "pyproject.toml").read_text())
    for importer, imported in exceptions:  # an exception that matches nothing is an error to the linter
        (root / f"{importer.replace('.', '/')}.py").write_text(f"import {imported}\n")
    (root / "services/agent/base/config.py").write_text(
        "import services.agent.features.cni.settings\n"
    )  # uses an ignored import


def lint(root: Path) -> str:
    """Return the linter's verdict on a tree, as one line."""
    command = [sys.executable, "-c", "from importlinter.cli import lint_imports_command; lint_imports_command()"]
    ended = subprocess.run([*command, "--no-cache"], cwd=root, capture_output=True, text=True, check=False)
    return " ".join(ended.stdout.split())


@pytest.fixture(scope="module")
def verdict(tmp_path_factory: pytest.TempPathFactory) -> str:
    root = tmp_path_factory.mktemp("broken")
    skeleton(root)
    (root / "cilia/nowhere.py").touch()
    for module, (text, _) in BROKEN.items():
        (root / f"{module.replace('.', '/')}.py").write_text(text + "\n")
    return lint(root)


@pytest.mark.parametrize("module", BROKEN)
def test_layer_violating_import_is_reported(verdict: str, module: str) -> None:
    text, refusal = BROKEN[module]
    imported = text.removeprefix("import ")
    assert re.search(rf"{re.escape(refusal)}: .*{re.escape(module)} -> {re.escape(imported)}", verdict), verdict


def test_import_linter_rejects_library_module_without_assigned_layer(verdict: str) -> None:
    assert "cilia.nowhere" in verdict


def test_import_linter_rejects_agent_subsystem_without_assigned_layer(verdict: str) -> None:
    assert "services.agent.one" in verdict


def test_import_linter_accepts_packages_without_imports(tmp_path: Path) -> None:
    skeleton(tmp_path)
    assert "0 broken" in lint(tmp_path)
