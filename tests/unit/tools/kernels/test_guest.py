"""Tests which steps run inside a kernel test VM, their arguments and their reported results."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tools.kernels import guest
from tools.kernels.guest import STEPS, planned, summary


def test_kernel_test_vm_steps_run_in_fixed_order() -> None:
    asked = list(reversed(STEPS))
    assert [step for step, _ in planned(asked, accept=False)] == list(STEPS)


def test_kernel_test_vm_runs_only_requested_steps() -> None:
    assert list(planned(["packets", "no-such-step"], accept=False)) == [("packets", STEPS["packets"])]
    assert list(planned([], accept=False)) == []


def test_kernel_test_accept_flag_skips_only_verifier_complexity_comparison() -> None:
    accepted = dict(planned(STEPS, accept=True))
    assert accepted["load"] == ("-m", "tools.complexity")
    assert {step: accepted[step] for step in STEPS if step != "load"} == {
        step: arguments for step, arguments in STEPS.items() if step != "load"
    }


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ("", ""),
        ("\n \n", ""),
        ("....\n3 passed in 2.51s\n", "3 passed"),
        ("3 passed, 1 skipped in 125.01s (0:02:05)\n\n", "3 passed, 1 skipped"),
        ("1 failed in 0.5s", "1 failed"),
        ("  grew from 1 to 2  (+100%)\n", "grew from 1 to 2 (+100%)"),
        ("packets agree in both families\n", "packets agree in both families"),
    ],
)
def test_kernel_test_step_summary_is_last_output_line_without_duration(output: str, expected: str) -> None:
    assert summary(output) == expected


@pytest.fixture
def results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file in the place of the port on which the host listens."""
    path = tmp_path / "ttyS1"
    monkeypatch.setattr(guest, "RESULTS", path)
    return path


def told(results: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in results.read_text().splitlines()]


def test_kernel_test_vm_continues_after_reporting_failed_step(
    results: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    guest.perform("load", ("-c", "print('loaded'); print('it grew'); raise SystemExit(3)"))
    guest.perform("packets", ("-c", "print('7 passed in 1.20s')"))
    assert [(each["step"], each["passed"], each["detail"]) for each in told(results)] == [
        ("load", False, "it grew"),
        ("packets", True, "7 passed"),
    ]
    assert "--- load\nloaded\nit grew" in capsys.readouterr().out


def test_kernel_test_vm_step_stderr_is_reported(results: Path) -> None:
    guest.perform("load", ("-c", "raise ValueError('no such map')"))
    (found,) = told(results)
    assert (found["passed"], found["detail"]) == (False, "ValueError: no such map")


@pytest.mark.parametrize(("missing", "means"), [((), "TCX"), (("TCX (Linux 6.6)",), "clsact"), (("x",), "TCX")])
def test_bpf_attach_method_depends_on_kernel_support(
    monkeypatch: pytest.MonkeyPatch, missing: tuple[str, ...], means: str
) -> None:
    monkeypatch.setattr("cilia.kernel.datapath.features.missing_features", lambda: missing)
    assert guest.attachment() == means


def test_kernel_test_vm_reports_boot_then_steps_then_verifier_complexity(
    results: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Costs are told also after a step that failed: they may say why."""
    ran: list[list[str]] = []

    def run(command: list[str], **_: object) -> "subprocess.CompletedProcess[str]":
        ran.append(command)
        return subprocess.CompletedProcess(command, 0, f"said by {command[-1]}\n")

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(guest, "STEPS", {"load": ("-c", "pass"), "fuzz": ("-c", "raise SystemExit(1)")})
    monkeypatch.setattr(guest, "attachment", lambda: "TCX")
    monkeypatch.setattr(os, "environ", {"CILIA_STEPS": "fuzz,load", "CILIA_ACCEPT": "1"})
    guest.main()
    boot, *steps, cost = told(results)
    assert (boot["step"], boot["detail"]) == ("boot", "TCX")
    assert [(each["step"], each["passed"]) for each in steps] == [("load", True), ("fuzz", False)]
    assert cost == {"complexity": "said by tools.complexity\n"}
    assert ran[0][:3] == ["ip", "link", "set"]
