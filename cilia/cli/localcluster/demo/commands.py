"""Runs the commands that the demo shows."""

import shlex
import shutil
import sys
import time

from cilia.cli.localcluster.demo.screen import Style, say, styled
from cilia.cli.localcluster.demo.shop import NAME
from cilia.cli.localcluster.terminal import run_in_pty, shell_environment
from cilia.runtime.errors import Failure


class DemoFailed(Failure):
    """A step of the demo failed."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(f"the demo failed to run {step}: {reason.strip()}")


def run_command(line: str) -> str:
    """Run a shell command in a pseudo-terminal of the current width, and return its output.

    Raises:
        DemoFailed: The command failed.
    """
    # A shell function, because another installation's cilia may be first on PATH.
    script = f'cilia() {{ {shlex.quote(sys.executable)} -P -m cilia.cli.commands.cli "$@"; }}; {line}'
    code, shown = run_in_pty(
        script, shutil.get_terminal_size().columns, shell_environment(CILIA_CLUSTER=NAME, NO_COLOR="1")
    )
    if code:
        raise DemoFailed(line, shown)
    return shown


def show_command(line: str) -> str:
    """Print and run a command. Print and return its output."""
    say(styled(Style.BOLD, f"$ {line}"))
    shown = run_command(line)
    say(shown)
    return shown


def wait_for_output(line: str, *, timeout_seconds: float = 60) -> None:
    """Repeat a command until it prints something.

    Raises:
        DemoFailed: It fails, or prints nothing within the timeout.
    """
    deadline = time.monotonic() + timeout_seconds
    while not run_command(line):
        if time.monotonic() > deadline:
            raise DemoFailed(line, f"no output within {timeout_seconds:g} s")
