"""Tests reading, writing and comparing the recorded verifier complexity of BPF programs."""

import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tools import complexity
from tools.build import ROOT, compile_bpf
from tools.complexity import HEAD, BadRecord, Complexity, Row, check, faults, kernel_version, measure, parse, render

ONE = Row("6.1", "from_pod")
BEFORE = Complexity(1000, 20000, 5000)


def test_verifier_complexity_baseline_round_trips_through_text() -> None:
    records = {ONE: BEFORE, Row("6.12", "to_pod"): Complexity(1, 2, 3)}
    assert parse(HEAD + render(records)) == records


def test_verifier_complexity_baseline_is_sorted_by_kernel_version() -> None:
    text = render({Row("6.12", "a"): BEFORE, Row("6.1", "b"): BEFORE})
    assert [line.split()[0] for line in text.splitlines()] == ["kernel", "6.1", "6.12"]


@pytest.mark.parametrize("line", ["6.1 from_pod 1 2", "6.1 from_pod 1 2 many", "6.1 from_pod 1 2 3 4"])
def test_verifier_complexity_baseline_error_names_malformed_line(line: str) -> None:
    with pytest.raises(BadRecord, match=f"line 1 .*{line}"):
        parse(line)


def test_verifier_complexity_growth_beyond_tolerance_is_reported() -> None:
    assert list(faults({ONE: BEFORE}, {ONE: BEFORE._replace(verified_instructions=21000)})) == []
    (fault,) = faults({ONE: BEFORE}, {ONE: BEFORE._replace(verified_instructions=21001)})
    assert fault == "from_pod: verified_instructions grew from 20000 to 21001 (+5%)"


def test_small_jit_size_growth_is_tolerated() -> None:
    small = Complexity(4, 2, 25)
    assert list(faults({ONE: small}, {ONE: small._replace(jited_bytes=29)})) == []
    assert list(faults({ONE: small}, {ONE: small._replace(jited_bytes=42)})) == [
        "from_pod: jited_bytes grew from 25 to 42 (+68%)"
    ]


def test_verifier_complexity_check_reports_added_or_removed_bpf_program() -> None:
    found = list(faults({ONE: BEFORE}, {ONE._replace(program="new"): BEFORE}))
    assert found == ["from_pod: recorded, but there is no such program", "new: not recorded"]


def test_verifier_complexity_check_ignores_baselines_of_other_kernels(capsys: pytest.CaptureFixture[str]) -> None:
    assert list(faults({ONE: BEFORE, ONE._replace(kernel="6.0"): Complexity(1, 1, 1)}, {ONE: BEFORE})) == []
    assert check({Row("0.1", "from_pod"): BEFORE}, {Row(kernel_version(), "from_pod"): BEFORE}) == 0
    assert "nothing is recorded" in capsys.readouterr().out


PROGRAMS = """
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>
SEC("tc") int from_pod(void) { return 0; }
SEC("tc") int from_overlay(void) { %s return 0; }
"""


def test_longer_bpf_program_fails_complexity_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(complexity, "VARIABLES", {})
    source, target, costs = tmp_path / "programs.c", tmp_path / "programs.o", []
    for calls in (100, 200):
        source.write_text(PROGRAMS % ("bpf_get_prandom_u32();" * calls))
        compile_bpf(source, target, ROOT)
        costs.append(measure(target))
    faulty = [fault.split(":")[0] for fault in faults(*costs)]
    assert faulty
    assert set(faulty) == {"from_overlay"}


COSTS = st.builds(Complexity, *[st.integers(0, 1 << 20)] * 3)
ROWS = st.builds(Row, st.sampled_from(["6.1", "6.12", "6.18"]), st.sampled_from(["from_pod", "to_pod", "to_uplink"]))


@given(st.dictionaries(ROWS, COSTS))
def test_random_verifier_complexity_baselines_round_trip_through_text(records: dict[Row, Complexity]) -> None:
    assert parse(HEAD + render(records)) == records


@given(st.dictionaries(ROWS, COSTS))
def test_verifier_complexity_check_passes_when_complexity_is_unchanged(records: dict[Row, Complexity]) -> None:
    assert list(faults(records, records)) == []


@given(COSTS, COSTS)
def test_verifier_complexity_check_passes_when_complexity_decreases(before: Complexity, now: Complexity) -> None:
    smaller = Complexity(*map(min, before, now))
    assert list(faults({ONE: before}, {ONE: smaller})) == []


def test_verifier_complexity_growth_error_explains_how_to_update_baseline(capsys: pytest.CaptureFixture[str]) -> None:
    here = Row(kernel_version(), "from_pod")
    assert check({here: BEFORE}, {here: BEFORE}) == 0
    assert capsys.readouterr().out == ""
    assert check({here: BEFORE}, {here: BEFORE._replace(jited_bytes=9000)}) == 1
    out = capsys.readouterr().out
    assert "from_pod: jited_bytes grew from 5000 to 9000 (+80%)" in out
    assert "make complexity" in out


def test_verifier_complexity_baseline_is_aligned_without_trailing_whitespace() -> None:
    lines = render({ONE: BEFORE, Row("6.12", "to_the_uplink"): Complexity(1, 2, 3)}).splitlines()
    assert len({len(line) for line in lines}) == 1
    assert all(line == line.rstrip() for line in lines)


OLD, NEW = Row("6.1", "from_pod"), Row("6.18", "from_pod")


@pytest.fixture
def records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Records of two kernels, the newer of which runs here and measures other figures now."""
    path = tmp_path / "complexity.txt"
    monkeypatch.setattr(complexity, "RECORDS", path)
    monkeypatch.setattr(complexity, "ROOT", tmp_path)
    monkeypatch.setattr(complexity, "kernel_version", lambda: "6.18")
    monkeypatch.setattr(complexity, "measure", lambda: {NEW: Complexity(2000, 40000, 9000)})
    complexity.write({OLD: BEFORE, NEW: BEFORE, Row("6.18", "gone"): BEFORE})
    return path


def run(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> int:
    monkeypatch.setattr(sys, "argv", ["complexity", *arguments])
    return complexity.main()


def test_verifier_complexity_baseline_update_affects_only_current_kernel(
    records: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(monkeypatch, "--record") == 0
    assert "40000" in capsys.readouterr().out
    assert parse(records.read_text()) == {OLD: BEFORE, NEW: Complexity(2000, 40000, 9000)}
    assert run(monkeypatch, "--check") == 0


def test_failing_verifier_complexity_check_does_not_update_baseline(
    records: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    before = records.read_text()
    assert run(monkeypatch, "--check", "--record") == 1
    said = capsys.readouterr().out
    assert "from_pod: verified_instructions grew from 20000 to 40000 (+100%)" in said
    assert "gone: recorded, but there is no such program" in said
    assert records.read_text() == before


def test_verifier_complexity_check_passes_without_recorded_baseline(
    records: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    records.unlink()
    assert run(monkeypatch, "--check") == 0
    assert "nothing is recorded for Linux 6.18" in capsys.readouterr().out
    assert run(monkeypatch) == 0
    assert not records.exists()
