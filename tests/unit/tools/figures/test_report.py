"""Tests the table and JSON output of the code metrics."""

import json

from tests.unit.tools.figures.trees import numbered, python
from tools.figures.figures import Figures, measure_sources
from tools.figures.layers import Contracts
from tools.figures.report import as_json, rows, table

SMALL = measure_sources(
    [python("def f():\n    pass\n"), python("f()\n", "tests/unit/table/test_one.py")], Contracts(kept=3, broken=1)
)


def test_every_code_metric_has_value_for_empty_source_tree() -> None:
    found = rows(Figures())
    assert found["files: median lines"] == ("0", "120")
    assert found["contracts kept"] == ("?", "")
    assert found["test : source, blanks left out"] == ("0.00", "")


def test_code_metrics_report_values_match_measured_tree() -> None:
    found = {name: value for name, (value, _) in rows(SMALL).items()}
    assert found["functions: longest"] == "2"
    assert (found["contracts kept"], found["contracts broken"]) == ("3", "1")
    assert found["test : source, blanks left out"] == "0.50"
    assert found["  library"] == "1 : 2 = 0.50"


def test_code_metrics_table_shows_baseline_column_before_current() -> None:
    head, *lines = table(SMALL, Figures()).splitlines()
    assert head.split() == ["before", "now", "limit"]
    (longest,) = [line for line in lines if line.startswith("functions: longest")]
    assert longest.split()[2:] == ["0", "2", "60"]
    assert longest.index("60") + 2 == len(head)
    assert table(SMALL).splitlines()[0].split() == ["now", "limit"]


def test_code_metrics_json_report_includes_source_locations() -> None:
    long = python("def long():\n" + numbered(70, "    call"), "cilia/long.py")
    figures = measure_sources([long])
    found = json.loads(as_json(figures, SMALL))
    assert [each["name"] for each in found["now"]["functions"]] == ["long"]
    assert found["base"]["contracts"] == {"kept": 3, "broken": 1}
    assert found["base"]["rows"]["functions: longest"] == "2"
