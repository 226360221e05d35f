"""Runs programs in the calling thread's namespaces, without the user's proxies and settings."""

import os
import subprocess
from contextlib import suppress
from pathlib import Path

from cilia.runtime.net.readiness import readable
from laboratory.wait import block_until
from tests.cluster.differential import TIMEOUT_SECONDS

CLIENTS = Path(__file__).with_name("clients")
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "LC_ALL": "C.UTF-8"}
_PROGRAM_SECONDS = TIMEOUT_SECONDS + 60


def run(*command, cwd=None):
    """Return a program's output. It must succeed without a warning, such as one about a retry."""
    ran = subprocess.run(
        [*map(str, command)], capture_output=True, check=False, cwd=cwd, env=ENVIRONMENT, timeout=_PROGRAM_SECONDS
    )
    assert not ran.returncode and not ran.stderr, (ran.returncode, ran.stderr)  # noqa: PT018
    return ran.stdout


def curl(pair, *arguments):
    return run("curl", "-q", "-sS", "--cacert", pair.certificate, "--max-time", TIMEOUT_SECONDS, *arguments)


class Program(subprocess.Popen):
    """A program that runs until the end of a ``with`` block."""

    def __init__(self, *command, environment=(), **options):
        super().__init__([*map(str, command)], env=ENVIRONMENT | dict(environment), **options)

    def __exit__(self, *exception):
        self.terminate()
        super().__exit__(*exception)


class Client(Program):
    """A program that answers each line of input with one line."""

    def __init__(self, *command, **environment):
        super().__init__(*command, environment=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, *words):
        print(*words, file=self.stdin, flush=True)
        assert wait_until_readable(self.stdout), f"{self.args} does not answer"
        return self.stdout.readline().strip()


def wait_until_readable(file):
    return bool(readable([file], _PROGRAM_SECONDS))


def wait_until_closed(process, ports, *, closes_its_end=True):
    """Wait until a client has noticed that the server closed its connections to some ports.

    A request that is sent earlier can cross the server's FIN, and then fails with no rule too.
    """

    def is_closed():
        inodes = set()
        for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                inodes.add(descriptor.readlink().name.replace("socket:[", "ino:").rstrip("]"))
        states = ("state", "established", "state", "close-wait" if closes_its_end else "established")
        sockets = run("ss", "-Htne", *states, " or ".join(f"dport = {port}" for port in ports))
        return inodes.isdisjoint(sockets.decode().split())

    block_until(is_closed, seconds=TIMEOUT_SECONDS)
