"""Tests when the agent starts a helper process."""

from unittest.mock import Mock

import pytest

from services.agent.base import helper_process
from services.agent.base.config import Config
from services.agent.base.helper_process import HelperDown, HelperProcess


@pytest.mark.parametrize(
    ("may_start", "has_map", "exit_code", "restart_seconds", "starts"),
    [
        (False, True, None, 0, 0),
        (True, False, None, 0, 0),
        (True, True, None, 0, 1),
        (True, True, 1, 3600, 1),
        (True, True, 1, 0, 2),
    ],
    ids=["own unit", "no data plane", "still starting", "crashed just now", "crashed earlier"],
)
async def test_agent_starts_missing_helper_process_only_if_allowed_and_after_backoff(
    tmp_path, monkeypatch, may_start, has_map, exit_code, restart_seconds, starts
):
    popen, on_absent = Mock(return_value=Mock(poll=lambda: exit_code)), Mock()
    monkeypatch.setattr(helper_process, "Popen", popen)
    monkeypatch.setattr(helper_process, "RESTART_SECONDS", restart_seconds)
    if has_map:
        (tmp_path / "map").touch()
    config = Config(node="node1", ipv4="192.0.2.1", pin_directory=str(tmp_path))
    helper = HelperProcess("services.dns", tmp_path, config, "map", may_start, on_absent)
    for _ in range(2):
        with pytest.raises(HelperDown, match="has not started" if may_start else "check its systemd unit"):
            await helper.query("status.sock", 60, bytes)
    assert (popen.call_count, on_absent.call_count) == (starts, 2)
