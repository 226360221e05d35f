"""Tests that the previous owners of addresses outlast the agent, in a file of bounded size."""

import pytest

from services.agent.core.endpoint import previous_owners
from services.agent.core.endpoint.previous_owners import PreviousOwner, PreviousOwners

WEB, DB = PreviousOwner(("k8s:app=web",), ("n2",)), PreviousOwner(("k8s:app=db",), ())


def test_previous_ip_owner_is_remembered_until_nodes_confirm_new_pod(tmp_path):
    file = tmp_path / "owners"
    PreviousOwners(file).add(["10.0.0.2", ""], WEB)
    PreviousOwners(file).add(["10.0.0.2"], DB)
    assert PreviousOwners(file).for_addresses(["10.0.0.2", ""]) == [WEB]
    PreviousOwners(file).remove(["10.0.0.2"])
    assert PreviousOwners(file).for_addresses(["10.0.0.2"]) == []


@pytest.mark.parametrize("damage", [b'["10.0.0.9",[["k8s', b"\0\0", b'["\xff",null]', b"{}"])
def test_corrupt_line_in_ip_owner_history_file_does_not_affect_other_records(tmp_path, damage):
    file = tmp_path / "owners"
    file.write_bytes(b'["10.0.0.2",[["k8s:app=web"],["n2"]]]\n' + damage)
    PreviousOwners(file).add(["10.0.0.3"], DB)
    assert PreviousOwners(file).for_addresses(["10.0.0.2", "10.0.0.3"]) == [WEB, DB]
    assert len(file.read_bytes().split()) == 2


def test_ip_owner_history_file_keeps_only_latest_records(tmp_path, monkeypatch):
    monkeypatch.setattr(previous_owners, "MAX_ADDRESSES", 3)
    owners, addresses = PreviousOwners(file := tmp_path / "owners"), [f"10.0.0.{n}" for n in range(20)]
    for address in addresses:
        owners.add([address], WEB)
        assert len(file.read_bytes().split()) <= 6
    assert [each for each in addresses if PreviousOwners(file).for_addresses([each])] == addresses[-3:]


def test_failed_ip_owner_history_write_is_recovered_by_next_write(tmp_path):
    owners = PreviousOwners(file := tmp_path / "missing" / "owners")
    owners.add(["10.0.0.2"], WEB)
    file.parent.mkdir()
    owners.add(["10.0.0.3"], DB)
    assert PreviousOwners(file).for_addresses(["10.0.0.2", "10.0.0.3"]) == [WEB, DB]
