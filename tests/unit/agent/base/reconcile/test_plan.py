"""Tests the reconciler's planning with text scripts, whose format script.py describes."""

from pathlib import Path

import pytest

from tests.unit.agent.base.reconcile.script import Script

SCRIPTS = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_reconciler_plans_expected_operations_in_scripted_scenarios(path: Path) -> None:
    text = path.read_text()
    assert Script().run(text) == text
