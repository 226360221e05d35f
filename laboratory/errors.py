"""The exception that test helpers raise when an external command fails."""

import subprocess
from collections.abc import Sequence


class CommandFailed(AssertionError):
    """A command exited with an error. ``stderr`` holds its error output."""

    def __init__(self, command: Sequence[str], done: "subprocess.CompletedProcess[str]") -> None:
        super().__init__(f"{' '.join(command)}: exit {done.returncode}\n{done.stdout[-4000:]}{done.stderr[-4000:]}")
        self.stderr = done.stderr
