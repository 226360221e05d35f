"""Runs a shell command in a pseudo-terminal, so that its output is formatted for people."""

import os
import subprocess
import sys
import termios
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.programs import local_environment
from cilia.runtime.files.resources import EXAMPLES

LINES: Final = 50


def shell_environment(**more: str) -> dict[str, str]:
    """Return the environment with this installation's programs on PATH."""
    inherited = {name: value for name, value in local_environment().items() if name not in ("COLUMNS", "NO_COLOR")}
    return inherited | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "TERM": "xterm", **more}


def run_in_pty(
    line: str, columns: int, environment: Mapping[str, str], directory: Path = EXAMPLES.parent
) -> tuple[int, str]:
    """Run a shell command in a pseudo-terminal. Return its exit code and its combined output."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (LINES, columns))
    with subprocess.Popen(
        ("bash", "-c", line), stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs, env=environment, cwd=directory
    ) as shell:
        os.close(theirs)
        shown = b""
        with open(ours, "rb", buffering=0) as screen, suppress(OSError):  # EIO: the other end was closed
            while more := screen.read(65_536):
                shown += more
    return shell.returncode, shown.decode().replace("\r\n", "\n")
