"""Which files count as changed, in scratch repositories."""

import os
import subprocess

import pytest

from tools.suites import changes
from tools.suites.changes import read_changes


def git(root, words, hour=0):
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words.split()]
    environment = os.environ | {"GIT_COMMITTER_DATE": f"{1_700_000_000 + hour * 3600} +0000"}
    subprocess.run(command, cwd=root, env=environment, check=True, capture_output=True)


def commit(root, name, hour):
    (root / name).write_text(name)
    git(root, "add -A")
    git(root, "commit -m change", hour)


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(changes, "MIN_COMMITS", 2)
    git(tmp_path, "init -b main")
    for name, hour in (("first", 0), ("old", 1), ("a", 30), ("b", 35), ("c", 40)):
        commit(tmp_path, name, hour)
    return tmp_path


def test_ci_change_detection_covers_recent_hours_and_at_least_last_few_commits(root):
    assert read_changes(root).ages == {"c": 1, "b": 2, "a": 3}
    commit(root, "läte one", 100)
    assert read_changes(root).ages == {"läte one": 1, "c": 2}


def test_ci_change_detection_uses_explicit_base_commit_over_default_range(root):
    assert read_changes(root, "HEAD~").ages == {"c": 1}
    assert read_changes(root, "HEAD~4").ages.keys() == {"old", "a", "b", "c"}


def test_ci_change_detection_ranks_uncommitted_changes_as_newest(root):
    git(root, "mv a moved")
    (root / "old").unlink()
    (root / "new").touch()
    assert read_changes(root).ages == {"a": 0, "moved": 0, "old": 0, "new": 0, "c": 1, "b": 2}


def test_ci_change_detection_includes_all_files_of_merged_branch(root):
    git(root, "checkout -b side HEAD~3")
    commit(root, "x", 2)
    commit(root, "y", 3)
    git(root, "checkout main")
    git(root, "merge --no-edit side", 100)
    assert read_changes(root).ages == {"x": 1, "y": 1, "c": 2}


@pytest.mark.parametrize(("depth", "ages"), [(1, {}), (2, {"c": 1})])
def test_ci_change_detection_uses_available_history_of_shallow_clone_with_notice(root, depth, ages):
    git(root, f"clone --depth {depth} file://{root} clone")
    found = read_changes(root / "clone")
    assert found.ages == ages
    assert "shallow" in found.extent
