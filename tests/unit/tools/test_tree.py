"""Tests which files of a checkout the linters read."""

import subprocess
from pathlib import Path

import pytest

from tools.tree import Source, read_tree

IDENTITY = ("-c", "user.name=t", "-c", "user.email=t@example.org", "-c", "commit.gpgsign=false")


def write(root: Path, *paths: str, text: str = "x = 1\n") -> None:
    for path in paths:
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)


def git(root: Path, *arguments: str) -> None:
    subprocess.run(["git", *IDENTITY, *arguments], cwd=root, check=True, capture_output=True)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    write(tmp_path, "cilia/one.py", "cilia/gone.py", "README.md")
    write(tmp_path, ".gitignore", text="build/\n")
    git(tmp_path, "init", "-q")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-q", "-m", "first")
    return tmp_path


def test_linters_include_python_and_c(tmp_path: Path) -> None:
    write(tmp_path, "cilia/a.py", "bpf/a.c", "bpf/lib/a.h", "tests/unit/a.txt", "bench/a.py", "laboratory/a.py")
    write(tmp_path, "bpf/complexity.txt", "tools/bootstrap", "docs/a.py", "setup.py", "cilia/__pycache__/a.py")
    found = [source.path for source in read_tree(tmp_path)]
    assert found == ["bench/a.py", "bpf/a.c", "bpf/lib/a.h", "cilia/a.py", "laboratory/a.py"]


def test_linters_exclude_generated_files(tmp_path: Path) -> None:
    write(tmp_path, "cilia/abi/structs.py", "cilia/abi/maps.py", "cilia/abi/enums.py", "cilia/abi/codec.py")
    assert [source.path for source in read_tree(tmp_path)] == ["cilia/abi/codec.py"]


def test_linters_include_untracked_files_but_not_ignored_or_deleted_ones(checkout: Path) -> None:
    write(checkout, "cilia/new.py", "cilia/build/made.py")
    (checkout / "cilia/gone.py").unlink()
    assert [source.path for source in read_tree(checkout)] == ["cilia/new.py", "cilia/one.py"]


@pytest.mark.parametrize(("text", "lines"), [("", []), ("a\n", ["a"]), ("a\n\nb", ["a", "", "b"]), ("\n", [""])])
def test_linters_count_last_line_with_or_without_trailing_newline(text: str, lines: list[str]) -> None:
    assert Source("cilia/a.py", text).lines == lines
