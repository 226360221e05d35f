"""Error of the commands that tests run."""

import subprocess
from collections.abc import Sequence


class CommandFailed(AssertionError):
    """A command ended with an error; ``stderr`` is what it said."""

    def __init__(self, command: Sequence[str], done: "subprocess.CompletedProcess[str]") -> None:
        super().__init__(f"{' '.join(command)}: exit {done.returncode}\n{done.stdout[-4000:]}{done.stderr[-4000:]}")
        self.stderr = done.stderr
