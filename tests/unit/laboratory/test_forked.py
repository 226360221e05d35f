"""Tests that forked test processes exit and can be terminated like ordinary subprocesses."""

import signal
import subprocess
import sys

import pytest

from laboratory.programs.fork_server import _exit_code
from laboratory.programs.forked import fork

PROGRAM = "tests.unit.laboratory.forked_program"


def test_forked_process_returns_exit_code_of_its_program() -> None:
    for code in (0, 3):
        assert fork(PROGRAM, ["exit", str(code)]).wait(60) == code


def test_forked_process_exits_1_on_exception() -> None:
    assert fork(PROGRAM, ["raise"]).wait(60) == 1


def test_running_forked_process_has_no_exit_code() -> None:
    process = fork(PROGRAM, ["sleep"])
    assert process.poll() is None
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.05)
    process.kill()
    assert process.wait(60) == -signal.SIGKILL
    assert process.poll() == -signal.SIGKILL
    process.kill()  # again is no error


def test_forked_processes_have_independent_random_state() -> None:
    first, second = (fork(PROGRAM, ["random"]).wait(60) for _ in range(2))
    third = fork(PROGRAM, ["random"]).wait(60)
    assert len({first, second, third}) > 1


@pytest.mark.parametrize(("ended", "code"), [(None, 0), (0, 0), (2, 2), ("no", 1)])
def test_forked_process_supports_sys_exit_with_integer_string_or_none(
    ended: object, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _exit_code(lambda: sys.exit(ended)) == code  # type: ignore[arg-type]
    assert capsys.readouterr().err == ("no\n" if ended == "no" else "")
