"""Tests the ratio of test lines to source lines for each area of the code."""

import pytest

from tests.unit.tools.figures.trees import python
from tools.figures.ratio import Area, Lines, area_of_source, area_of_test, count
from tools.tree import Source


@pytest.mark.parametrize(
    ("path", "area"),
    [
        ("services/agent/monitoring/flows/events.py", Area.AGENT),
        ("services/policy/store.py", Area.POLICY),
        ("cilia/model/policy/engine/rules.py", Area.POLICY),
        ("services/ipam/pools.py", Area.SERVICES),
        ("cilia/cli/commands/cli.py", Area.COMMANDS),
        ("cilia/contracts/ids.py", Area.COMMANDS),
        ("cilia/kernel/datapath/maps.py", Area.DATAPATH),
        ("bpf/lib/nat.h", Area.DATAPATH),
        ("cilia/bus.py", Area.LIBRARY),
        ("tools/build.py", Area.TOOLS),
        ("laboratory/demo.py", Area.WHOLE),
    ],
)
def test_code_metrics_group_source_file_under_most_specific_directory(path: str, area: Area) -> None:
    assert area_of_source(path) is area


@pytest.mark.parametrize(
    ("path", "area"),
    [
        ("tests/unit/agent/core/policy/test_plan.py", Area.AGENT),
        ("tests/unit/policy/test_engine.py", Area.POLICY),
        ("tests/unit/recorder/test_store.py", Area.SERVICES),
        ("tests/bpf/fuzz/model.py", Area.DATAPATH),
        ("tests/cluster/agent/test_agent.py", Area.AGENT),
        ("tests/cluster/test_faults.py", Area.WHOLE),
        ("tests/unit/agent/base/reconcile/full.txt", Area.LIBRARY),
        ("tests/unit/notes.txt", Area.WHOLE),
    ],
)
def test_code_metrics_attribute_test_file_to_source_by_its_directory(path: str, area: Area) -> None:
    assert area_of_test(Source(path, "")) is area


def test_code_metrics_attribute_test_file_by_imports_if_no_directory_matches() -> None:
    text = "from cilia.bus import Bus\nfrom cilia.model.policy.engine import rules\nfrom cilia.manifests.errors import Bad\n"
    assert area_of_test(python(text, "tests/property/test_a.py")) is Area.POLICY


def test_code_metrics_attribute_test_without_project_imports_to_whole_project() -> None:
    assert area_of_test(python("import os\nfrom laboratory.pod import Pod\n", "tests/unit/test_a.py")) is Area.WHOLE


def test_code_metrics_count_lines_with_and_without_blank_lines() -> None:
    counted = count(
        [
            Source("cilia/bus.py", "a\n\nb\n"),
            Source("tests/unit/table/test_a.py", "a = 1\n\n\nb = 2\nc = 3\n"),
            Source("laboratory/demo.py", "a\n"),
            Source("bench/a.py", "a\n"),
        ]
    )
    assert counted[Area.LIBRARY] == Lines(source=3, tests=5, source_filled=2, tests_filled=3)
    assert counted[Area.LIBRARY].ratio == 1.5
    assert sum(counted.values(), Lines()) == counted[Area.LIBRARY]


def test_ratio_of_test_to_source_lines_is_undefined_without_source() -> None:
    assert Lines(tests=4, tests_filled=4).ratio == 0.0
