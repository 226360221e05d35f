"""Starts background processes that outlive their parent, and finds them again by PID file."""

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cilia.cli.localcluster.procfs import start_time
from cilia.runtime.net.readiness import readable
from laboratory.wait import block_until


@dataclass(frozen=True, slots=True)
class Daemon:
    """Process with its log and its pid file in a directory."""

    directory: Path
    name: str

    @property
    def log(self) -> Path:
        """File of its output."""
        return self.directory / f"{self.name}.log"

    @property
    def pid(self) -> int:
        """Pid; 0 if it doesn't run."""
        with suppress(FileNotFoundError):
            pid, started = self.log.with_suffix(".pid").read_text().split()
            if str(start_time(int(pid))) == started != "None":
                return int(pid)
        return 0

    def start(self, command: Sequence[str]) -> None:
        """Start the process in a new session, with only PATH in its environment."""
        self.directory.mkdir(parents=True, exist_ok=True)
        script = f'"$@" >>{self.log} 2>&1 </dev/null & echo $!'
        started = subprocess.run(
            ["sh", "-c", script, "sh", "setsid", *command],
            env={"PATH": os.environ["PATH"]},
            cwd="/",
            check=True,
            capture_output=True,
        )
        pid = int(started.stdout)
        self.log.with_suffix(".pid").write_text(f"{pid} {start_time(pid)}")

    def check(self) -> None:
        """Assert that the process is running. The failure shows the end of its log."""
        assert self.pid, f"{self.name} has ended:\n{self.log.read_text()[-2000:]}"

    def kill(self) -> None:
        """kill -9, and wait for its last thread: its ports are taken until then."""
        if pid := self.pid:
            with suppress(ProcessLookupError), open(os.pidfd_open(pid), "rb", buffering=0) as ended:
                os.kill(pid, signal.SIGKILL)
                block_until(lambda: readable([ended]))
