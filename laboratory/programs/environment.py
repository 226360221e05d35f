"""A new virtual environment outside the checkout, used as a user would use it."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from tools.tree import ROOT


def user_variables() -> dict[str, str]:
    """Return the environment without the variables that lead to this checkout or to a cluster."""
    hidden = ("CILIA_", "PYTHON", "VIRTUAL_ENV", "MAKE")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(hidden)}
    path = os.pathsep.join(each for each in os.get_exec_path() if not Path(each).is_relative_to(ROOT))
    return kept | {"PATH": path, "KUBECONFIG": "/nonexistent"}


@dataclass(frozen=True)
class Environment:
    """The environment at ``prefix``. Its programs run in the directory above it."""

    prefix: Path

    @classmethod
    def create(cls, directory: Path) -> Self:
        """Create it with this Python, or with the one in ``$CILIA_TEST_PYTHON``."""
        python = os.environ.get("CILIA_TEST_PYTHON", sys.executable)
        subprocess.run((python, "-m", "venv", directory / "venv"), check=True)
        return cls(directory / "venv")

    def attempt(self, program: str, *arguments: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run one of its programs, which may fail."""
        command, variables = (self.prefix / "bin" / program, *arguments), user_variables() | variables
        return subprocess.run(
            command, cwd=self.prefix.parent, env=variables, capture_output=True, text=True, check=False
        )

    def run(self, program: str, *arguments: str | Path, **variables: str) -> str:
        """Run one of its programs, which must succeed, and return its output."""
        done = self.attempt(program, *arguments, **variables)
        assert done.returncode == 0, f"{done.args}: exit {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def install_nats(self) -> None:
        """Add nats-server as docs/getting-started/packages.md describes."""
        subprocess.run(
            (self.prefix / "bin/cilia-fetch-nats", self.prefix / "bin"), check=True, stdout=subprocess.DEVNULL
        )
