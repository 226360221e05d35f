"""The supervisor of ``cilia-dns`` with a small role, and the script that starts it on demand."""

import asyncio
import fcntl
import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from cilia.model.dns.files import NAMES_FILE, PROXY_FILE, STATUS_SOCKET
from laboratory.wait import wait_until
from services.agent.base.helper_process import read_socket
from tools.tree import ROOT

PROGRAM = f"""#!{sys.executable}
import asyncio, os, socket, sys
from pathlib import Path
from cilia.runtime.errors import Failure
from services.dns import role, supervisor

class PidRole(role.Role):
    text = None

    def __init__(self, path):
        super().__init__(path)
        Path("pid.sock").unlink(missing_ok=True)
        self.listener = socket.create_server("pid.sock", family=socket.AF_UNIX)
        self.listener.setblocking(False)

    def prepare(self):
        if (text := self.path.read_text()) == "bad":
            raise Failure("the file is bad")
        previous, self.text = self.text, text
        return text != previous

    async def serve(self):
        assert self.text != "crash"
        while True:
            with (await asyncio.get_running_loop().sock_accept(self.listener))[0] as client:
                client.send(b"%d %d" % (os.getpid(), os.getppid()))

    def close(self):
        self.listener.close()

os.chdir(sys.argv[2])
supervisor.HEARTBEAT_SECONDS = 0.3
supervisor.supervise_roles(Path(), {{"{PROXY_FILE}": PidRole}})
"""


async def pids():
    """Return the IDs of the worker and the supervisor."""
    reader, writer = await asyncio.open_unix_connection("pid.sock")
    with closing(writer):
        return tuple(map(int, (await asyncio.wait_for(reader.read(), 30)).split()))


async def pids_other_than(previous):
    try:
        return found if (found := await pids()) != previous else ()
    except (ConnectionError, FileNotFoundError):
        return ()


def write(text):
    Path("new").write_text(text)
    Path("new").replace(PROXY_FILE)


def has_ended(pid):
    return not Path(f"/proc/{pid}/cwd").exists()


@pytest.fixture
async def first(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cilia-dns").write_text(PROGRAM)
    (tmp_path / "cilia-dns").chmod(0o755)
    write("")
    environment = os.environ | {"PATH": f"{tmp_path}:{os.defpath}", "PYTHONPATH": str(ROOT)}
    with subprocess.Popen([ROOT / "deploy/cilia-dns-on-demand", tmp_path], env=environment) as script:
        try:
            yield await wait_until(lambda: pids_other_than(()))
        finally:
            script.terminate()
    assert (script.returncode, await pids_other_than(())) == (0, ())


async def test_dns_worker_process_has_no_linux_capabilities(first):
    status = await asyncio.to_thread(Path(f"/proc/{first[0]}/status").read_text)
    assert f"CapPrm:\t{0:016}" in status
    assert "NoNewPrivs:\t1" in status


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_dns_client_waits_while_dead_or_frozen_worker_process_is_replaced(first, fault):
    os.kill(first[0], fault)
    await asyncio.sleep(0.05)
    worker, supervisor = await pids()
    assert (worker != first[0], supervisor) == (True, first[1])


async def test_killed_dns_supervisor_is_restarted_without_orphaned_worker(first):
    os.kill(first[1], signal.SIGKILL)
    await wait_until(lambda: has_ended(first[0]))
    assert (await wait_until(lambda: pids_other_than(first)))[1] != first[1]


async def test_dns_process_runs_only_while_its_config_file_exists(first):
    os.unlink(PROXY_FILE)
    await wait_until(lambda: all(map(has_ended, first)))
    write("")
    assert await wait_until(lambda: pids_other_than(first))


async def read_problems(directory):
    return (await read_socket(directory / STATUS_SOCKET, 3)).decode().splitlines()


async def test_dns_supervisor_keeps_worker_running_when_config_file_is_invalid(first, tmp_path):
    write("bad")
    assert await wait_until(lambda: read_problems(tmp_path)) == ["proxy: the file is bad"]
    assert await pids() == first
    write("other")
    await wait_until(lambda: has_ended(first[0]))
    assert (await read_problems(tmp_path), (await pids())[1]) == ([], first[1])
    write("crash")
    assert await wait_until(lambda: read_problems(tmp_path)) == ["proxy: the worker failed; see the log of cilia-dns"]


async def test_second_dns_supervisor_process_refuses_to_start(first, tmp_path):
    command = [sys.executable, "-m", "services.dns", "--directory", tmp_path]
    second = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (second.returncode, "another cilia-dns" in second.stderr) == (1, True)
    assert await read_problems(tmp_path) == []


async def test_dns_launcher_of_a_new_pod_waits_until_the_old_proxy_has_stopped(tmp_path):
    (tmp_path / "cilia-dns").write_text('#!/bin/sh\ntouch "$2/started"\n')
    (tmp_path / "cilia-dns").chmod(0o755)
    (tmp_path / PROXY_FILE).touch()
    started, old = tmp_path / "started", os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(old, fcntl.LOCK_EX)

    def is_waiting():
        locks = Path("/proc/locks").read_text().splitlines()
        return any("->" in line and f":{tmp_path.stat().st_ino} " in line for line in locks)

    environment = {"PATH": f"{tmp_path}:{os.defpath}"}
    with subprocess.Popen([ROOT / "deploy/cilia-dns-on-demand", tmp_path], env=environment) as script:
        try:
            await wait_until(lambda: is_waiting() or started.exists())
            assert not started.exists()
            fcntl.flock(old, fcntl.LOCK_UN)
            await wait_until(started.exists)
        finally:
            script.terminate()
            os.close(old)


@pytest.mark.parametrize("launcher", ["cilia-dns-on-demand", "systemd/cilia-dns.path"])
def test_every_dns_process_launcher_watches_proxy_and_resolver_config_files(launcher):
    text = (ROOT / "deploy" / launcher).read_text()
    assert all(f"/{name}" in text for name in (PROXY_FILE, NAMES_FILE))
