"""Tests the shell tools, such as those that add CPU load and detect leftovers of tests."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from cilia.cli.localcluster.procfs import start_time
from laboratory.wait import block_until

ROOT = Path(__file__).parents[3]


def run(*command: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.parametrize("code", [0, 3])
def test_cpu_load_script_generates_load_only_while_wrapped_command_runs(code: int) -> None:
    wanted = len(os.sched_getaffinity(0))
    count = f"ps --ppid $PPID -o args= | grep -c '[w]hile True: pass' | grep -qx {wanted}"
    await_loops = f"for _ in $(seq 300); do {count} && break; sleep 0.1; done"
    ended = run("tools/busy", "sh", "-c", f"{await_loops}; ps --ppid $PPID -o pid=,args=; exit {code}")
    assert ended.returncode == code
    loops = [int(line.split()[0]) for line in ended.stdout.splitlines() if "while True: pass" in line]
    assert len(loops) == wanted
    block_until(lambda: not any(start_time(pid) for pid in loops))


@contextmanager
def process_called(name: str) -> Iterator[None]:
    process = subprocess.Popen(["bash", "-c", f"exec -a '{name}' sleep 600"])
    try:
        block_until(lambda: name.encode() in Path(f"/proc/{process.pid}/cmdline").read_bytes())
        yield
    finally:
        process.kill()
        process.wait()


def test_leak_check_reports_cilia_processes_still_running_after_tests() -> None:
    names = [
        f"python -m services.{each} --cluster left" for each in ("agent", "identity", "ipam", "policy", "recorder")
    ]
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(process_called(name))
        found = run("tools/leftovers")
    assert found.returncode == 1
    assert [name for name in names if name not in found.stdout] == []


def test_credential_watch_script_runs_reload_command_on_each_change(tmp_path: Path) -> None:
    """Also when it could not be told at first, and when the next comes while it is being told."""
    told, fails, hangs = (tmp_path / name for name in ("told", "fails", "hangs"))
    credentials = tmp_path / "credentials"
    credentials.mkdir()
    fails.touch()
    change(credentials, "0")
    hang = f"while [ -e {hangs} ] && grep -q 2 {told}; do sleep 0.1; done"
    script = f"cat {credentials}/nats.conf >>{told}; {hang}; ! [ -e {fails} ]"
    watching = subprocess.Popen([ROOT / "deploy/on-change", credentials, "sh", "-c", script], start_new_session=True)
    try:
        block_until(Path(f"/proc/{watching.pid}/fd/9").exists)  # opened after the first look
        change(credentials, "1")
        block_until(lambda: told.exists() and told.read_text().startswith("11"))
        fails.unlink()
        hangs.touch()
        change(credentials, "2")
        block_until(lambda: told.read_text().endswith("2"))
        change(credentials, "3")
        hangs.unlink()
        block_until(lambda: told.read_text().endswith("3"))
    finally:
        os.killpg(watching.pid, signal.SIGKILL)
        watching.wait()


def change(directory: Path, content: str) -> None:
    """Replace a server's configuration as ``cilia pki`` does."""
    draft = directory / "draft"
    draft.write_text(content)
    draft.replace(directory / "nats.conf")
