"""Finds the programs that a local cluster runs, and says how to install those that are missing."""

import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

PACKAGES: Final = {"etcd": "etcd-server", "nats-server": "nats-server", "ip": "iproute2", "nsenter": "util-linux"}
"""Program -> its package in Debian and Ubuntu."""
MIN_VERSIONS: Final = {"etcd": (3, 4), "nats-server": (2, 10)}
_REMOTE_VARIABLES: Final = ("CILIA_NATS_", "CILIA_ETCD_", "CILIA_TLS", "CILIA_PKI", "CILIA_CONFIG")


class ProgramMissing(Failure):
    """Programs are missing or too old. ``problems`` has the reason for each."""

    def __init__(self, problems: dict[str, str]) -> None:
        reasons = "; ".join(f"{program} {problem}" for program, problem in problems.items())
        super().__init__(f"cannot start a local cluster: {reasons}. {_install_advice(list(problems))}")


def find_program(name: str) -> str:
    """Return the path of a program: beside the Python interpreter, on PATH, or in /usr/sbin.

    Raises:
        ProgramMissing: It is not installed.
    """
    if not (found := search_program(name)):
        raise ProgramMissing({name: "is not installed"})
    return found


def check_programs() -> None:
    """Check all programs, so that one error names everything that has to be installed.

    Raises:
        ProgramMissing: A program is not installed, or is too old.
    """
    if problems := {name: problem for name in PACKAGES if (problem := _find_problem(name))}:
        raise ProgramMissing(problems)


def local_environment() -> dict[str, str]:
    """Return this process's environment, without the variables that lead to another cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith(_REMOTE_VARIABLES)}


def run_cilia(cluster: str, *arguments: str, wrapper: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    """Run ``cilia`` against a local cluster, inside the command ``wrapper`` if one is given."""
    command = (*wrapper, sys.executable, "-P", "-m", "cilia.cli.commands.cli", "--cluster", cluster, *arguments)
    return subprocess.run(command, input="", capture_output=True, text=True, check=False, env=local_environment())


def search_program(name: str) -> str | None:
    """Return the path of an optional program, or None if it is not installed."""
    return shutil.which(
        name, path=os.pathsep.join((str(Path(sys.executable).parent), *os.get_exec_path(), "/usr/sbin"))
    )


def _find_problem(name: str) -> str:
    if not (path := search_program(name)):
        return "is not installed"
    if minimum := MIN_VERSIONS.get(name):
        output = subprocess.run((path, "--version"), capture_output=True, text=True, check=False).stdout
        version = re.search(r"(\d+)\.(\d+)\.\d+", output)
        if version and tuple(map(int, version.groups())) < minimum:
            return f"{version[0]} ({path}) is older than {minimum[0]}.{minimum[1]}"
    return ""


def _install_advice(programs: list[str]) -> str:
    codename = ""
    with suppress(OSError):
        codename = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    if codename != "bookworm" or "nats-server" not in programs:
        return f"On Debian and Ubuntu, run: apt-get install {' '.join(PACKAGES[name] for name in programs)}"
    directory, others = Path(sys.executable).parent, [PACKAGES[name] for name in programs if name != "nats-server"]
    commands = [("apt-get", "install", *others)] if others else []
    commands.append((str(directory / "cilia-fetch-nats"), str(directory)))
    return "\n  ".join(
        ("Debian 12's nats-server is too old, so fetch that of Debian 13. Run:", *map(shlex.join, commands))
    )
