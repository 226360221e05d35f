"""Tests that the log of a failed export does not reveal the collector's URL path."""

import logging

from cilia.runtime.diagnostics.telemetry import _hide_path


def test_failed_otlp_export_does_not_log_token_in_collector_url():
    record = logging.makeLogRecord({"msg": "error %s", "args": ("with url: /token/v1/traces (refused)",)})
    assert _hide_path(record)
    assert record.getMessage() == "error with url: .../v1/traces (refused)"
