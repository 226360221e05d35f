"""Tests how the kernel test runner interprets a VM's exit, and its command line, without QEMU."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tools import complexity
from tools.complexity import Complexity, Row
from tools.kernels import __main__ as matrix
from tools.kernels import machine
from tools.kernels.images import CannotPrepare, Image
from tools.kernels.machine import Outcome, Report, boot

IMAGE = Image("6.1.0", Path("/k"), Path("/i"))
COST = Complexity(1, 2, 3)
TREE = Path("/tree")
Guest = Callable[[list[str]], "subprocess.CompletedProcess[str]"]


def ended(command: list[str], code: int = 0, errors: str = "") -> "subprocess.CompletedProcess[str]":
    return subprocess.CompletedProcess(command, code, "", errors)


@pytest.fixture
def guest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Guest], None]:
    """Have a function take QEMU's place."""
    monkeypatch.setattr(machine, "CACHE", tmp_path)

    def become(function: Guest) -> None:
        monkeypatch.setattr(subprocess, "run", lambda command, **_: function(command))

    return become


def test_kernel_test_vm_returns_results_of_current_boot_not_previous_one(
    guest: Callable[[Guest], None], tmp_path: Path
) -> None:
    results = tmp_path / "6.1.0.results"
    results.write_text(json.dumps({"step": "fuzz", "passed": True, "seconds": 1.0, "detail": ""}) + "\n")

    def report(command: list[str]) -> "subprocess.CompletedProcess[str]":
        results.write_text(json.dumps({"step": "boot", "passed": True, "seconds": 2.0, "detail": "TCX"}) + "\n")
        return ended(command)

    guest(report)
    assert boot(IMAGE, TREE, ["load"], 10, accept=False).steps == {"boot": Outcome(True, 2.0, "TCX")}
    guest(ended)
    assert boot(IMAGE, TREE, ["load"], 10, accept=False).steps == {}


def test_timed_out_kernel_test_vm_omits_unfinished_steps(guest: Callable[[Guest], None]) -> None:
    def hang(command: list[str]) -> "subprocess.CompletedProcess[str]":
        raise subprocess.TimeoutExpired(command, 10)

    guest(hang)
    assert boot(IMAGE, TREE, ["load"], 10, accept=False).steps == {}


def test_missing_or_failing_qemu_is_reported(guest: Callable[[Guest], None]) -> None:
    def missing(command: list[str]) -> "subprocess.CompletedProcess[str]":
        raise FileNotFoundError(command[0])

    guest(missing)
    with pytest.raises(CannotPrepare, match="apt-get install qemu-system-x86"):
        boot(IMAGE, TREE, [], 10, accept=False)
    guest(lambda command: ended(command, 1, "no such processor\n"))
    with pytest.raises(CannotPrepare, match="no such processor"):
        boot(IMAGE, TREE, [], 10, accept=False)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., int]:
    """Run the matrix's command, with guests that pass the step ``load`` and no other."""
    monkeypatch.setattr(complexity, "RECORDS", tmp_path / "complexity.txt")
    complexity.write({Row("6.1", "gone"): COST, Row("6.18", "other"): COST})
    for name in ("build_objects", "build_extension", "snapshot"):
        monkeypatch.setattr(matrix, name, lambda: None)
    monkeypatch.setattr(matrix, "prepare", lambda version: Image(version, Path("/k"), Path("/i")))
    steps = {name: Outcome(True, 1.0, "") for name in ("boot", "load")}
    measured = complexity.render({Row("6.1", "stays"): COST})
    monkeypatch.setattr(
        matrix,
        "boot",
        lambda image, _tree, _steps, _limit, *, accept: Report(image.release, Path("/c"), steps, measured),
    )

    def command(*words: str) -> int:
        monkeypatch.setattr(sys, "argv", ["kernels", *words])
        return matrix.main()

    return command


def test_kernel_test_runner_exits_0_only_if_every_step_passed(run: Callable[..., int]) -> None:
    assert run("6.1", "--steps", "load") == 0
    assert run("6.1", "--steps", "load,fuzz") == 1


def test_bpf_verifier_complexity_is_recorded_only_on_request(run: Callable[..., int]) -> None:
    before = complexity.RECORDS.read_text()
    run("6.1", "--steps", "load")
    assert complexity.RECORDS.read_text() == before
    run("6.1", "--steps", "load", "--record")
    assert complexity.parse(complexity.RECORDS.read_text()).keys() == {Row("6.1", "stays"), Row("6.18", "other")}


@pytest.mark.parametrize(("words", "named"), [(["5.4"], "KERNEL: 5.4"), (["--steps", "load,dance"], "--steps: dance")])
def test_kernel_test_runner_error_names_unknown_kernel_or_step(
    run: Callable[..., int], capsys: pytest.CaptureFixture[str], words: list[str], named: str
) -> None:
    with pytest.raises(SystemExit):
        run(*words)
    assert f"{named} is none of" in capsys.readouterr().err
