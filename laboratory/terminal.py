"""Terminal of a certain width, in which a line of shell runs as a person would type it."""

import os
import subprocess
import sys
import termios
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parent.parent
LINES: Final = 50


def shell_environment(**more: str) -> dict[str, str]:
    """Return the environment of somebody who has activated this installation."""
    inherited = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "NO_COLOR")}
    return inherited | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "TERM": "xterm", **more}


def type_in(line: str, columns: int, environment: Mapping[str, str], directory: Path = ROOT) -> tuple[int, str]:
    """Run a line; return its exit code, and all that the terminal got."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (LINES, columns))
    with subprocess.Popen(
        ("bash", "-c", line), stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs, env=environment, cwd=directory
    ) as shell:
        os.close(theirs)
        shown = b""
        with open(ours, "rb", buffering=0) as screen, suppress(OSError):  # EIO: nobody has it open any more
            while more := screen.read(65_536):
                shown += more
    return shell.returncode, shown.decode().replace("\r\n", "\n")
