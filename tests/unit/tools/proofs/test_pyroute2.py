"""Tests the report of pyroute2's import time and memory, and of failed measurement programs."""

from tools.proofs.pyroute2 import Cost, measure, outcome, table

TRACEBACK = """Traceback (most recent call last):
  File "a.py", line 1, in <module>
ValueError: cannot open a UDP handle, invalid family 16
sys:1: RuntimeWarning: coroutine 'main' was never awaited
"""


def test_import_cost_report_shows_milliseconds_and_megabytes_per_library() -> None:
    lines = table({"theirs": Cost(471.2, 7532), "ours": Cost(5.4, 0)}).splitlines()
    assert [line.split() for line in lines] == [["ms", "MB"], ["theirs", "471", "7.7"], ["ours", "5", "0.0"]]


def test_library_import_cost_is_measured_in_separate_interpreter() -> None:
    cost = measure("text = 'x' * 8_000_000")
    assert cost.kibibytes > 7_000


def test_failed_import_cost_measurement_is_summarized_by_its_exception() -> None:
    assert outcome(1, TRACEBACK) == "ValueError: cannot open a UDP handle, invalid family 16"
    assert outcome(0, TRACEBACK) == "works"
    assert outcome(-11, "") == "ends with -11"
