"""Tests the comparison of etcd client libraries, including those that fail to start."""

from tools.proofs.etcd3 import comparison, last_error

TRACEBACK = """Traceback (most recent call last):
  File "a.py", line 1, in <module>
TypeError: Descriptors cannot be created directly.
If this call came from a _pb2.py file, regenerate it.
"""


def test_etcd_client_comparison_counts_acked_write_without_watch_event_as_lost() -> None:
    table = comparison(["1", "2", "3"], {"theirs": ["1"], "ours": ["1", "2", "3"]})
    assert [line.split() for line in table.splitlines()] == [
        ["client", "acknowledged", "received", "lost", "twice"],
        ["theirs", "3", "1", "2", "0"],
        ["ours", "3", "3", "0", "0"],
    ]


def test_etcd_client_comparison_detects_lost_event_despite_duplicate_event() -> None:
    row = comparison(["1", "2"], {"ours": ["1", "1", "1"]}).splitlines()[1]
    assert row.split() == ["ours", "2", "3", "1", "2"]


def test_etcd_client_comparison_does_not_count_unacknowledged_write_as_lost() -> None:
    row = comparison([], {"ours": ["1"]}).splitlines()[1]
    assert row.split() == ["ours", "0", "1", "0", "0"]


def test_exception_line_is_extracted_from_traceback() -> None:
    assert last_error(TRACEBACK) == "TypeError: Descriptors cannot be created directly."
    assert last_error("nothing of note\n") == "no error"
