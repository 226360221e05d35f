"""Tests the one-line summary of a bcc failure."""

import pytest

from tools.proofs.bcc import LONGEST, outcome


def test_bcc_run_exit_code_0_is_ok_regardless_of_stderr() -> None:
    assert outcome(0, "error: none") == "ok"


@pytest.mark.parametrize(
    ("returncode", "stderr", "expected"),
    [
        (1, "note\n  a.c:1: error: no maps\nmore\n", "refused: a.c:1: error: no maps"),
        (1, "first\nsecond\n", "refused: first"),
        (1, "", "refused: no message"),
        (1, " \n\n", "refused: no message"),
        (-6, "LLVM ERROR: broken\n", "the process dies of signal 6: LLVM ERROR: broken"),
    ],
)
def test_bcc_run_failure_summary_is_first_error_line(returncode: int, stderr: str, expected: str) -> None:
    assert outcome(returncode, stderr) == expected


def test_bcc_failure_summary_truncates_long_error_line() -> None:
    assert outcome(1, "error: " + "x" * 500) == "refused: " + ("error: " + "x" * 500)[:LONGEST]
