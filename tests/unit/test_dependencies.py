"""An installation has all that Cilia imports, also what it imports only on demand."""

import ast
import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
OWN = {"cilia", "services", "laboratory"}
OPTIONAL = {"bcc", "cel_expr_python"}
"""Modules whose absence is reported together with the way to install them."""
INDIRECT = {"nkeys"}
"""Modules that a dependency imports for one of our settings, but does not require."""


def name_of(requirement: str) -> str:
    return re.split(r"[^\w.-]", requirement)[0].lower().replace("_", "-")


def imported_modules() -> set[str]:
    found = set()
    for path in (*ROOT.glob("cilia/**/*.py"), *ROOT.glob("services/**/*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                found.update(each.name for each in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                found.add(node.module)
    return {name.partition(".")[0] for name in found}


def test_every_imported_module_comes_from_a_declared_dependency() -> None:
    declared, providers = set(map(name_of, PROJECT["dependencies"])), packages_distributions()
    needed = (imported_modules() | INDIRECT) - sys.stdlib_module_names - OWN - OPTIONAL
    assert {module for module in needed if declared.isdisjoint(map(name_of, providers.get(module, ())))} == set()


def test_cli_package_dependencies_are_subset_of_main_package_with_same_versions() -> None:
    cli = tomllib.loads((ROOT / "packages/cli/pyproject.toml").read_text())["project"]
    assert set(cli["dependencies"]) < set(PROJECT["dependencies"])


def test_every_declared_dependency_is_in_lock_file() -> None:
    locked = set(map(name_of, (ROOT / "requirements.lock").read_text().splitlines()))
    assert set(map(name_of, PROJECT["dependencies"])) <= locked
