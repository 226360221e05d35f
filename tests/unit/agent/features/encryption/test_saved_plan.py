"""Tests saving and loading the encryption plan in the agent's state directory."""

import pytest

from cilia.contracts.encryption import Phase, Plan, Step
from services.agent.base.datapath.loader import encryption
from services.agent.base.datapath.loader.encryption import (
    LOST_PLAN,
    PLAN_FILE,
    DatapathEncryption,
    read_plan,
    write_plan,
)


@pytest.mark.parametrize("phase", Phase)
def test_encryption_config_round_trips_through_file(tmp_path, phase):
    plan = Plan(version=7, step=Step(phase, 3), exempt_ports=(22,))
    write_plan(str(tmp_path), plan)
    assert read_plan(str(tmp_path)) == plan


@pytest.mark.parametrize("data", [b"", b"{}", b"null", b"\xff", b'{"step":{}}', b'{"step":{"phase":"newer"}}'])
def test_corrupt_encryption_config_fails_closed(tmp_path, caplog, data):
    (tmp_path / PLAN_FILE).write_bytes(data)
    assert DatapathEncryption.from_plan(read_plan(str(tmp_path))).is_strict
    assert PLAN_FILE in caplog.text


@pytest.mark.parametrize(("device", "expected"), [(0, Plan()), (9, LOST_PLAN)])
def test_missing_saved_config_disables_encryption_only_without_wireguard_device(
    tmp_path, monkeypatch, device, expected
):
    monkeypatch.setattr(encryption, "ifindex", lambda _: device)
    assert read_plan(str(tmp_path)) == expected
