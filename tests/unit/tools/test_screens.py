"""Tests comparing CLI snapshots: numbers and line wrapping may differ, but not text, exit codes or
widths.
"""

import pytest

from tools.screens import faults

KEPT = "$ cilia status\nOK: up 23m\n\n$ cilia policy wait 1\nno such revision\n[exit code 2]\n"


@pytest.mark.parametrize(
    ("old", "new", "is_fault"),
    [
        ("23m", "7s", False),
        ("such ", "such\n    ", False),
        ("OK", "DEGRADED", True),
        ("code 2", "code 1", True),
        ("23m", "2" * 80, True),
        ("no such revision\n", "", True),
    ],
)
def test_cli_output_snapshot_comparison_ignores_numbers_and_line_wrapping(old: str, new: str, is_fault: bool) -> None:
    assert any(faults(KEPT, KEPT.replace(old, new), 80)) is is_fault
