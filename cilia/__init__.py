"""Cilia's library and command line. This module identifies the build: its version and its commit.

The build hooks run this file before any dependency is installed, so it uses only the standard
library.
"""

from functools import cache
from os import PathLike

__version__ = "0.4.0"


@cache
def find_commit(directory: PathLike[str] | None = None) -> str:
    """Return the short hash of the commit that this code comes from; empty if it is unknown.

    A built package has it in the file ``COMMIT``. In a checkout, git reports it, and ``-dirty``
    marks uncommitted changes. A long-running process calls this when it starts, because an upgrade
    may replace the files later.
    """
    import subprocess  # every command imports this module, and few need the commit
    from pathlib import Path

    package = Path(directory) if directory else Path(__file__).parent
    if (package / "COMMIT").exists():
        return (package / "COMMIT").read_text().strip()
    if not (package.parent / ".git").exists():
        return ""
    command = ("git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "--untracked-files=no")
    try:
        status = subprocess.run(command, cwd=package.parent, capture_output=True, check=True, timeout=10)
    except (OSError, subprocess.SubprocessError):
        return ""
    head, *lines = status.stdout.splitlines()
    commit = head.decode().removeprefix("# branch.oid ")[:8]
    if not commit.isalnum():  # "(initial)": the repository has no commit yet
        return ""
    return commit if all(line.startswith(b"#") for line in lines) else f"{commit}-dirty"
