"""``python -m tools.suites`` on small suites in a scratch repository."""

import shutil
import subprocess
from dataclasses import replace

import pytest

from cilia.cli.localcluster.procfs import start_time
from laboratory.wait import block_until
from tools.suites import __main__ as command
from tools.suites.catalog import InCi, Suite
from tools.suites.needs import check_corpus, check_releases
from tools.tree import ROOT

FAST = Suite("fast", "", "echo '=== 7 passed, 2 skipped in 1.50s ==='", 20, InCi.ALWAYS)
HUGE = Suite("huge", "", "true", 60, InCi.NEVER)


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.delenv("CI_BASE", raising=False)
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools/leftovers", tmp_path / "tools")
    (tmp_path / "tools/bootstrap").write_text('#!/bin/sh\necho "$@" >installed\n')
    (tmp_path / "tools/bootstrap").chmod(0o755)
    git = "git init -q && git -c user.name=test -c user.email=test@example.org commit -qm one --allow-empty"
    subprocess.run(git, shell=True, cwd=tmp_path, check=True)
    return tmp_path


@pytest.fixture
def run(root, capfd):
    def run(arguments, *suites):
        """Return the exit code, and the final table with single spaces and without durations."""
        code = command.main(arguments.split(), suites, root)
        table = capfd.readouterr().out.splitlines()[-len(suites) - 1 :]
        return code, [" ".join(line.split()).replace(" 0.0 min", "") for line in table]

    return run


def long(script, **fields):
    return replace(Suite("long", "", script, 15), **fields)


def test_ci_summary_lists_every_suite_and_skipped_tests(run):
    assert run("--ci", FAST, long("true"), HUGE) == (
        0,
        [
            "fast passed 7 passed, 2 skipped",
            "long passed",
            "huge not scheduled too long for CI",
            "suites: 2 passed, 0 failed",
        ],
    )


def test_failed_test_suite_fails_ci_without_retry(run, root):
    code, table = run("--ci", FAST, long("echo run >>runs; [ $(wc -l <runs) = 2 ]"))
    assert (code, table[1]) == (1, "long failed exit code 1; see build/suites/long.log")
    assert (root / "runs").read_text() == "run\n"


@pytest.mark.parametrize(
    ("script", "excerpt"),
    [
        ("printf '__ test_a __\\n>  assert a\\nE  no\\n'; seq 100", ["__ test_a __", ">  assert a", "E  no"]),
        ("seq 100", [str(number) for number in range(81, 101)]),
    ],
)
def test_ci_output_repeats_failure_cause_above_summary_table(root, capfd, script, excerpt):
    assert command.main([], [long(f"{script}; false"), FAST], root) == 1
    assert capfd.readouterr().out.partition("== why long failed ==\n")[2].partition("\n\n")[0].split("\n") == excerpt


def test_later_test_suites_run_after_a_failure(run):
    code, table = run("", replace(FAST, command="false"), long("true"))
    assert (code, table[1:]) == (1, ["long passed", "suites: 1 passed, 1 failed"])


@pytest.mark.parametrize("more", ["", "; echo", "; echo the rest of the reason"])
def test_unrunnable_test_suite_counts_as_failure_only_in_ci(run, more):
    suite = long(f"echo skipped: no QEMU{more}")
    assert run("", suite) == (0, ["long cannot run here no QEMU", "suites: 0 passed, 0 failed, 1 skipped"])
    assert run("--ci", suite) == (1, ["long failed cannot run here: no QEMU", "suites: 0 passed, 1 failed"])


def test_timed_out_test_suite_fails_and_its_children_are_killed(run, root, monkeypatch):
    monkeypatch.setattr(command, "SPARE_MINUTES", 2 / 60)
    code, table = run("", long("trap 'exit 0' INT; sh -c 'echo $$ >pid; exec sleep 600'", minutes=0))
    assert code == 1
    assert "ran out of time" in table[0]
    block_until(lambda: not start_time(int((root / "pid").read_text())))


def test_suite_not_started_before_ci_time_limit_counts_as_failed(run, monkeypatch):
    monkeypatch.setattr(command, "CI_LIMIT_MINUTES", 0)
    assert run("--ci", FAST) == (1, ["fast failed no time was left to start it", "suites: 0 passed, 1 failed"])


def test_leaked_resources_fail_only_the_test_suite_that_leaked_them(run):
    code, table = run("", replace(FAST, command="ip netns add cilia-left"), long("true"))
    assert (code, table[:2]) == (1, ["fast failed left processes, namespaces or files behind", "long passed"])


@pytest.mark.parametrize(("check", "advice"), [(check_corpus, "CILIA_CORPUS"), (check_releases, "--unshallow")])
@pytest.mark.parametrize("arguments", ["--ci", ""])
def test_test_suite_without_data_is_skipped_with_instructions(run, root, monkeypatch, check, advice, arguments):
    monkeypatch.setenv("CILIA_CORPUS", str(root / "absent"))
    code, table = run(arguments, long("false", missing_data=check))
    assert code == 0
    assert table[0].startswith("long cannot run here needs the")
    assert advice in table[0]


def test_ci_plan_flag_lists_scheduled_suites_without_running_them(run, root, capfd):
    suites = [FAST, *(long("false", name=name, own_paths=(name,)) for name in "abc")]
    for name in ("b1", "c1", "c2"):
        (root / name).touch()
    assert command.main(["--plan"], suites, root) == 0
    assert [" ".join(line.split()) for line in capfd.readouterr().out.splitlines()[2:]] == [
        "run fast 20 min always",
        "run c 15 min changed: c1 and 1 more",
        "left out b 15 min no time; changed: b1",
        'to run those that have no time: make test-all SUITES="b"',
    ]
    code, table = run("--ci", *suites)
    assert (code, table[2], table[3][:8]) == (1, "b not scheduled no time; changed: b1", "c failed")


def test_suite_runner_error_names_unknown_base_commit(run, capfd, monkeypatch):
    monkeypatch.setenv("CI_BASE", "mian")
    with pytest.raises(SystemExit, match="2"):
        run("--ci", FAST)
    assert "no commit 'mian'" in capfd.readouterr().err


def test_suite_runner_runs_only_requested_suite_after_installing_its_packages(run, root):
    code, table = run("long", FAST, long("grep -q qemu installed", packages=("qemu",)))
    assert (code, table[:2]) == (0, ["fast not scheduled CI: every commit", "long passed"])


def test_unknown_test_suite_error_lists_valid_suite_names(run, capfd):
    with pytest.raises(SystemExit, match="2"):
        run("fats", FAST)
    assert "unknown suite 'fats'; choose from fast" in capfd.readouterr().err


@pytest.mark.parametrize(("setup", "suites", "code"), [(0, 0, 0), (0, 1, 1), (2, 0, 2)])
def test_ci_script_fails_if_setup_or_any_suite_fails(root, monkeypatch, setup, suites, code):
    shutil.copytree(ROOT / ".ci", root / ".ci")
    (root / ".venv/bin").mkdir(parents=True)
    for name, wanted, status in (("make", "setup", setup), ("python", "-m tools.suites --ci", suites)):
        (root / ".venv/bin" / name).write_text(f'#!/bin/sh\n[ "$*" = "{wanted}" ] || exit 99\nexit {status}\n')
        (root / ".venv/bin" / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(root / ".venv/bin"), prepend=":")
    assert subprocess.run([root / ".ci/run"], check=False).returncode == code


def commit_all(root):
    (root / ".gitignore").write_text("build\n")
    git = "git add . && git -c user.name=test -c user.email=test@example.org commit -qm next --allow-empty"
    subprocess.run(git, shell=True, cwd=root, check=True)


def test_resumed_run_repeats_only_suites_that_have_not_passed_on_this_commit(run, root):
    first, second = (Suite(name, "", f"echo {name} >>build/runs; [ ! -e build/{name} ]", 1) for name in "ab")
    commit_all(root)
    (root / "build").mkdir()
    (root / "build/b").touch()
    assert run("", first, second)[0] == 1
    (root / "build/b").unlink()
    assert run("--resume", first, second) == (0, ["a passed", "b passed", "suites: 2 passed, 0 failed"])
    assert (root / "build/runs").read_text().split() == ["a", "b", "b"]
    (root / "build/a").touch()
    assert run("a", first, second)[0] == run("--resume", first, second)[0] == 1, "a later failure voids a pass"
    commit_all(root)
    run("--resume", first, second)
    assert (root / "build/runs").read_text().split()[3:] == ["a", "a", "a", "b"]


def test_pass_is_not_kept_if_the_checkout_changed_during_the_suite(run, root):
    commit_all(root)
    suite = long("echo run >>build/runs; touch changed")
    assert run("", suite)[0] == 0
    with pytest.raises(SystemExit):
        run("--resume", suite)
    (root / "changed").unlink()
    run("--resume", suite)
    assert (root / "build/runs").read_text().split() == ["run", "run"]
