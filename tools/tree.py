"""Reads the repository's Python and C files for the linters."""

import ast
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
ROOTS: Final = ("cilia", "services", "bpf", "tools", "laboratory", "bench", "tests")
GENERATED: Final = frozenset(f"cilia/abi/{name}.py" for name in ("structs", "maps", "enums", "offsets", "defaults"))
"""Files that `make abi` generates, which the checks skip."""
C_SUFFIXES: Final = (".c", ".h")


@dataclass(frozen=True, slots=True)
class Source:
    """One source or test file."""

    path: str
    """Path from the tree's root, with slashes."""
    text: str

    @property
    def lines(self) -> list[str]:
        """Return its lines, without their ends."""
        lines = self.text.split("\n")
        return lines if lines[-1] else lines[:-1]

    @property
    def is_python(self) -> bool:
        return self.path.endswith(".py")

    @property
    def is_c(self) -> bool:
        return self.path.endswith(C_SUFFIXES)


@cache
def parse(source: Source) -> ast.Module:
    """Return the syntax tree of a Python file; raises SyntaxError."""
    return ast.parse(source.text, source.path)


def read_tree(root: Path) -> list[Source]:
    """Read the files below ``root`` that are not generated, sorted by path.

    Uncommitted changes are included, and files that git ignores are not.
    """
    found = []
    for path in sorted(_paths(root)):
        kept = path.endswith((".py", *C_SUFFIXES))
        if kept and path.split("/")[0] in ROOTS and path not in GENERATED and (root / path).is_file():
            found.append(Source(path, (root / path).read_text()))
    return found


def _paths(root: Path) -> Sequence[str]:
    if (root / ".git").exists():
        command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"]
        listed = subprocess.run(command, cwd=root, check=True, capture_output=True, text=True)
        return list(filter(None, listed.stdout.split("\0")))
    return [path.relative_to(root).as_posix() for path in root.rglob("*") if "__pycache__" not in path.parts]
