"""Which suites CI runs for a set of changed files."""

import pytest

from tools.suites.catalog import SUITES, InCi, Suite
from tools.suites.changes import Changes
from tools.suites.paths import path_problems
from tools.suites.schedule import CI_MINUTES, LATEST_COMMITS, plan_run

FEATURES = {
    "services/proxy/resources/chains.py": "http",
    "bpf/lib/pipeline/encryption.h": "encryption",
    "services/agent/lb/bgp/subsystem.py": "bgp",
    "bpf/lib/dns/recall.h": "dns",
    "services/mesh/config.py": "mesh",
    "cilia/docker/desired.py": "compose",
    "cilia/files/formats.py": "upgrade",
    "deploy/helm/cilia/values.yaml": "kubernetes-api",
}
OLD = LATEST_COMMITS + 1


def runs_for_every_hash(ages):
    plans = [plan_run(SUITES, Changes(f"{number:040x}", ages)) for number in range(len(SUITES))]
    assert max(sum(suite.minutes for suite in plan.chosen) for plan in plans) <= CI_MINUTES
    return [{suite.name for suite in plan.chosen} for plan in plans]


@pytest.mark.parametrize("age", [1, LATEST_COMMITS])
@pytest.mark.parametrize("path", FEATURES)
def test_a_changed_feature_is_tested_despite_older_features_and_newer_shared_files(path, age):
    shared = (
        "docs/guides/mesh.md",
        "cilia/contracts/messages.py",
        "tests/unit/mesh/test_cache.py",
        "bpf/lib/base/copy.h",
    )
    runs = runs_for_every_hash(dict.fromkeys(FEATURES, OLD) | dict.fromkeys(shared, 0) | {path: age})
    assert set.intersection(*runs) >= {"test", "check", "verifier", "cluster", FEATURES[path]}


def test_among_older_changes_the_feature_with_the_most_files_is_tested():
    runs = runs_for_every_hash({"services/mesh/a.py": 50, "services/mesh/b.py": 60, "compose.yaml": OLD})
    assert all("mesh" in run and "compose" not in run for run in runs)


def test_a_related_file_puts_a_suite_ahead_of_the_rotation():
    assert all("manual" in run for run in runs_for_every_hash({"docs/guides/hosts.md": 1}))


def test_without_changes_the_rotation_reaches_every_suite_that_fits():
    assert set.union(*runs_for_every_hash({})) == {suite.name for suite in SUITES if suite.in_ci is not InCi.NEVER}


def test_outdated_patterns_are_named():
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
