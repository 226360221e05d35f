"""Which suites CI runs for a set of changed files."""

import pytest

from tools.suites.catalog import SUITES, InCi, Suite
from tools.suites.changes import Changes
from tools.suites.paths import path_problems
from tools.suites.schedule import CI_MINUTES, LATEST_COMMITS, plan_run

FEATURES = {
    "services/proxy/resources/chains.py": "http",
    "bpf/lib/pipeline/encryption.h": "encryption",
    "services/agent/features/bgp/subsystem.py": "bgp",
    "bpf/lib/dns/name_lookup.h": "dns",
    "services/mesh/config.py": "mesh",
    "services/docker/desired.py": "compose",
    "cilia/runtime/files/formats.py": "upgrade",
    "deploy/helm/cilia/values.yaml": "kubernetes-api",
}
OLD = LATEST_COMMITS + 1


def runs_for_every_hash(ages):
    plans = [plan_run(SUITES, Changes(f"{number:040x}", ages)) for number in range(len(SUITES))]
    assert max(sum(suite.minutes for suite in plan.chosen) for plan in plans) <= CI_MINUTES
    return [{suite.name for suite in plan.chosen} for plan in plans]


@pytest.mark.parametrize("age", [1, LATEST_COMMITS])
@pytest.mark.parametrize("path", FEATURES)
def test_ci_schedules_suite_of_recently_changed_feature_despite_other_changes(path, age):
    shared = (
        "docs/guides/mesh.md",
        "cilia/contracts/messages.py",
        "tests/unit/mesh/test_cache.py",
        "bpf/lib/base/copy.h",
        "services/identity/config.py",
    )
    runs = runs_for_every_hash(dict.fromkeys(FEATURES, OLD) | dict.fromkeys(shared, 0) | {path: age})
    assert set.intersection(*runs) >= {"test", "check", "verifier", "cluster", "components", "datapath", FEATURES[path]}


@pytest.mark.parametrize(
    ("path", "suite"),
    [
        ("bpf/lib/pipeline/encryption.h", "datapath"),
        ("cilia/model/policy/engine/rules.py", "datapath"),
        ("cilia/model/policy/engine/rules.py", "properties"),
        ("services/kubernetes/config.py", "components"),
        ("tests/simulation/test_recovery.py", "components"),
    ],
)
def test_ci_schedules_the_slow_tests_of_a_changed_file(path, suite):
    assert set.intersection(*runs_for_every_hash({path: 1})) >= {"tooling", suite}


def test_ci_prefers_suite_with_most_changed_files_among_older_changes():
    runs = runs_for_every_hash({"services/mesh/a.py": 50, "services/mesh/b.py": 60, "compose.yaml": OLD})
    assert all("mesh" in run and "compose" not in run for run in runs)


def test_ci_schedules_suite_with_related_change_before_round_robin_suites():
    assert all("manual" in run for run in runs_for_every_hash({"docs/guides/hosts.md": 1}))


def test_ci_without_changes_rotates_through_every_suite_that_fits_time_limit():
    assert set.union(*runs_for_every_hash({})) == {suite.name for suite in SUITES if suite.in_ci is not InCi.NEVER}


def test_only_suites_of_newest_change_use_the_reserve():
    owners = (Suite(name, "", "", 2, own_paths=(path,)) for name, path in (("a", "new"), ("b", "new"), ("c", "old")))
    plan = plan_run([Suite("unit", "", "", CI_MINUTES - 10, InCi.ALWAYS), *owners], Changes("0", {"new": 1, "old": 2}))
    assert [[each.name for each in part] for part in (plan.chosen, plan.left_out)] == [["unit", "a", "b"], ["c"]]


def test_outdated_path_patterns_of_ci_suites_are_reported():
    suites = [
        Suite("a", "", "", 6, own_paths=("cilia/a/", "cilia/gone/")),
        Suite("b", "", "", 6, own_paths=("*both",)),
        Suite("c", "", "", 1),
    ]
    assert list(path_problems(["cilia/a/both.py", "services/agent/new/x.py"], suites, 10)) == [
        "pattern 'cilia/gone/' of suite a matches no file",
        "suite c has no own paths",
        "cilia/a/both.py selects a and b, which do not fit into one CI run",
        "no suite has services/agent/new/ in its own paths",
    ]
