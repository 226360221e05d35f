"""One version and one commit for all packages and images."""

import os
import shutil
import subprocess

import pytest

from cilia import __version__, find_commit
from cilia.errors import Failure
from tools.dist import check_versions
from tools.package_contents import commit_of_build
from tools.tree import ROOT


def test_release_build_requires_same_version_in_all_packages(tmp_path):
    check_versions()
    shutil.copytree(ROOT / "deploy/helm", tmp_path / "deploy/helm")
    (tmp_path / "pyproject.toml").write_text('[project]\nversion = "99"')
    with pytest.raises(Failure, match=r"pyproject\.toml is 99"):
        check_versions(tmp_path)


def test_build_commit_id_comes_from_commit_file_or_git_with_dirty_suffix(tmp_path):
    def git(*words):
        return subprocess.check_output(
            ("git", "-c", "user.name=a", "-c", "user.email=a@b", *words), cwd=tmp_path, text=True
        )

    package, read = tmp_path / "cilia", find_commit.__wrapped__
    package.mkdir()
    (package / "a.py").touch()
    assert read(package) == ""
    git("init")
    assert read(package) == ""
    git("add", ".")
    git("commit", "-m", "first")
    head = git("rev-parse", "HEAD")[:8]
    assert read(package) == head
    assert read(tmp_path / "venv/cilia") == "", "an installation inside another project's repository"
    (package / "a.py").write_text("changed")
    assert read(package) == f"{head}-dirty"
    (package / "COMMIT").write_text("1234abcd\n")
    assert read(package) == "1234abcd"


def test_environment_variable_sets_build_commit_id_unless_malformed(monkeypatch):
    monkeypatch.setenv("CILIA_COMMIT", "1234abcd")
    assert commit_of_build() == "1234abcd"
    monkeypatch.setenv("CILIA_COMMIT", "fatal: no repository")
    with pytest.raises(SystemExit, match="expected a commit hash"):
        commit_of_build()


@pytest.fixture
def make_images(tmp_path):
    """Run ``make images`` with a docker that only prints its arguments."""
    (tmp_path / "docker").write_text('#!/bin/sh\necho docker "$@"\n')
    (tmp_path / "docker").chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CILIA_COMMIT": "abc"}
    return lambda *words: subprocess.run(
        ("make", "images", *words), cwd=ROOT, env=variables, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("push", [0, 1])
def test_versioned_container_images_are_pushed_only_on_request(make_images, push):
    names = {"cilia": "cilia", "etcd": "cilia-etcd", "nats": "cilia-nats"}
    tags = {stage: f"example.com/a/{name}:{__version__}" for stage, name in names.items()}
    assert make_images("REGISTRY=example.com/a/", f"PUSH={push}").stdout.splitlines() == [
        *(f"docker build --target {stage} --build-arg CILIA_COMMIT=abc --tag {tag} ." for stage, tag in tags.items()),
        *(f"docker push {tag}" for tag in tags.values() if push),
        *tags.values(),
    ]


@pytest.mark.parametrize("word", ["PUSH=1", "PUSH=no", "REGISTRY=https://example.com"])
def test_invalid_release_option_is_rejected_before_any_image_is_built(make_images, word):
    done = make_images(word)
    assert (done.returncode, done.stdout) == (2, "")
    assert word in done.stderr
