"""Commands of the demo, typed as a person would."""

import shutil

from cilia.errors import Failure
from laboratory.demo.screen import Style, say, styled
from laboratory.demo.shop import NAME
from laboratory.terminal import shell_environment, type_in


class DemoFailed(Failure):
    """A step of the demo failed."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(f"{step}: {reason.strip()}")


def run_command(line: str) -> str:
    """Return what a line of shell shows on a terminal as wide as ours.

    Raises:
        DemoFailed: It fails.
    """
    code, shown = type_in(line, shutil.get_terminal_size().columns, shell_environment(CILIA_CLUSTER=NAME, NO_COLOR="1"))
    if code:
        raise DemoFailed(line, shown)
    return shown


def show_command(line: str) -> str:
    """Print a line and what it shows, and return that."""
    say(styled(Style.BOLD, f"$ {line}"))
    shown = run_command(line)
    say(shown)
    return shown
