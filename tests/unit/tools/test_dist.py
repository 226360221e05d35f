"""One version and one commit for all packages and images."""

import os
import subprocess

import pytest
import yaml

from cilia import __version__, find_commit
from tools.package_contents import commit_of_build, copy_chart
from tools.reference import chart
from tools.tree import ROOT


def test_chart_has_the_librarys_version():
    assert chart.FILE.read_text() == chart.render(), "run `make reference`"
    assert yaml.safe_load(chart.FILE.read_text())["appVersion"] == __version__


@pytest.mark.parametrize("commit", ["1234abcd", "1234abcd-dirty", "vendor+1", ""])
def test_packaged_chart_installs_the_tag_that_the_same_commit_gives_the_images(make_images, tmp_path, commit):
    copied = copy_chart(ROOT, tmp_path / "chart", __version__, commit=commit or find_commit.__wrapped__())
    described = yaml.safe_load((copied / "Chart.yaml").read_text())
    assert make_images(f"CILIA_COMMIT={commit}").stdout.splitlines()[3] == f"cilia:{described['appVersion']}"
    assert described["version"] == __version__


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
    images = [*(f"{tag}-abc" for tag in tags.values()), *tags.values()]
    assert make_images("REGISTRY=example.com/a/", f"PUSH={push}").stdout.splitlines() == [
        *(
            f"docker build --target {stage} --build-arg CILIA_COMMIT=abc --tag {tag} --tag {tag}-abc ."
            for stage, tag in tags.items()
        ),
        *(f"docker push {image}" for image in images if push),
        *images,
    ]


@pytest.mark.parametrize("word", ["PUSH=1", "PUSH=no", "REGISTRY=https://example.com"])
def test_invalid_release_option_is_rejected_before_any_image_is_built(make_images, word):
    done = make_images(word)
    assert (done.returncode, done.stdout) == (2, "")
    assert word in done.stderr
