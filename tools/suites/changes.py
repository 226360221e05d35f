"""Reads from git which files changed recently, so that CI can choose its suites.

CI runs in a fresh clone and is not told where a submission of many commits begins. The commits'
own times therefore bound it, which gives the same result in every clone and on every day.
"""

import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

RECENT_HOURS: Final = 12
MIN_COMMITS: Final = 10


class UnknownRevision(Exception):
    """A revision is not in the clone."""

    def __init__(self, revision: str) -> None:
        super().__init__(f"this checkout has no commit {revision!r} in the history of HEAD; correct it, or fetch it")


@dataclass(frozen=True, slots=True)
class Changes:
    """The changed files of a checkout.

    Attributes:
        commit: The hash of HEAD.
        ages: Path -> its latest change: 0 is uncommitted, 1 is HEAD, 2 is HEAD's parent, and so on.
        extent: Which commits were read, in words.
    """

    commit: str
    ages: dict[str, int]
    extent: str = ""


def read_changes(root: Path, base: str = "") -> Changes:
    """Return the uncommitted changes, and those since ``base`` or else those of recent commits.

    A merge counts as one commit. A renamed file counts under both names.

    Raises:
        UnknownRevision: ``base`` is unknown, or ``root`` is not a git repository.
    """
    try:
        start = _git(root, "merge-base", "--end-of-options", base or "HEAD", "HEAD").strip()
    except subprocess.CalledProcessError as error:
        raise UnknownRevision(base or "HEAD") from error
    head, seconds = _git(root, "log", "-1", "--format=%H %ct").split()
    # The oldest commit of a shallow clone has no parent, and would seem to add every file.
    history = ("rev-list", "--first-parent", "--min-parents=1", "HEAD")
    limits = [f"^{start}"] if base else [f"-{MIN_COMMITS}", f"--max-age={int(seconds) - RECENT_HOURS * 3600}"]
    commits = max((_git(root, *history, limit).split() for limit in limits), key=len)
    ages = dict.fromkeys(_paths(root, "ls-files", "--others", "--exclude-standard"), 0)
    for age, sides in enumerate([["HEAD"], *([f"{each}^", each] for each in commits)]):
        for path in _paths(root, "diff", "--name-only", "--no-renames", *sides):
            ages.setdefault(path, age)
    extent = f"the working tree and {len(commits)} commits" + (f" since {base}" if base else "")
    if not base and _git(root, "rev-parse", "--is-shallow-repository").strip() == "true":
        extent += " (this clone is shallow; 'git fetch --unshallow' shows all recent changes)"
    return Changes(head, ages, extent)


def find_clean_commit(root: Path) -> str:
    """Return the hash of HEAD; empty if the checkout has other content, or is no git repository."""
    try:
        return "" if _git(root, "status", "--porcelain") else _git(root, "rev-parse", "HEAD").strip()
    except (FileNotFoundError, subprocess.CalledProcessError):
        return ""


def list_files(root: Path) -> list[str]:
    """Return the files of a checkout that git does not ignore."""
    return _paths(root, "ls-files", "--cached", "--others", "--exclude-standard")


def _paths(root: Path, command: str, *arguments: str) -> list[str]:
    return _git(root, command, "-z", *arguments).split("\0")[:-1]


def _git(root: Path, *arguments: str) -> str:
    command = ["git", *arguments]
    return subprocess.run(command, cwd=root, check=True, capture_output=True, text=True, errors="replace").stdout
