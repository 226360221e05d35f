"""``cilia docker serve`` becomes the driver's process, with a command's messages and exit codes."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from laboratory.programs.servers import Server
from laboratory.wait import block_until


@contextmanager
def serving(directory: Path, nats: Server) -> Iterator["subprocess.Popen[str]"]:
    """Run the command without Docker, in a directory that has another package ``services``."""
    (directory / "services").mkdir(exist_ok=True)
    (directory / "services/__init__.py").write_text("raise SystemExit('imported from the current directory')")
    command = (sys.executable, "-P", "-m", "cilia.cli.commands.cli", "docker", "serve", "--nodes=n1,n2")
    variables = {"CILIA_NATS_URLS": nats.url, "DOCKER_HOST": f"unix://{directory}/no-docker.sock"}
    with subprocess.Popen(
        (*command, "--socket=own.sock"), cwd=directory, env=os.environ | variables, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_driver_serves_its_socket_until_a_signal(servers, tmp_path, number, code):
    with serving(tmp_path, servers[1]) as driver:
        assert "serving the network driver 'own' for n1, n2\n" in driver.stderr
        block_until((tmp_path / "own.sock").is_socket)
        assert "nats://" not in Path(f"/proc/{driver.pid}/cmdline").read_text()
        driver.send_signal(number)
        assert (driver.wait(30), (tmp_path / "own.sock").exists()) == (code, False)
        assert "Traceback" not in driver.stderr.read()


def test_second_driver_on_a_socket_ends_with_one_sentence(servers, tmp_path):
    with serving(tmp_path, servers[1]) as first:
        assert "serving the network driver 'own' for n1, n2\n" in first.stderr
        with serving(tmp_path, servers[1]) as second:
            assert second.wait(60) == 2
            assert second.stderr.read().endswith("cilia: --socket: another driver already listens on own.sock\n")
