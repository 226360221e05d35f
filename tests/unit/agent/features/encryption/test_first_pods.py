"""Tests that a new node starts its pods only when the other nodes can know its key."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from cilia.contracts.encryption import Phase, Plan, Step
from cilia.contracts.tables import WireguardKey
from services.agent.base.config import Config
from services.agent.features.encryption import subsystem
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.loops import running

KEY, FORMER_KEY = WireguardKey(0, "new", 51871), WireguardKey(0, "before the reboot", 51871)


def open_encryption(monkeypatch, directory, phase, *listed):
    """Return the subsystem of a node that has KEY, and the node's row."""
    reconciler = MagicMock(has_peers=False, revokes=False, apply=AsyncMock(return_value="no list of nodes"))
    reconciler.devices.keys = (KEY,)
    monkeypatch.setattr(subsystem, "EncryptionReconciler", lambda *_: reconciler)
    kernel, node, row = MagicMock(saved_plan=Plan(1, Step(phase))), MagicMock(), MagicMock(wireguard=listed)
    node.tables.nodes.rows.return_value = {node.registration.node: row}
    config = Config(node="n1", ipv4="192.0.2.1", state_directory=str(directory))
    return subsystem.EncryptionSubsystem(config, kernel, node, MagicMock()), row


@pytest.mark.parametrize("listed", [(), (FORMER_KEY,)])
@in_fake_time
async def test_pod_of_an_encrypting_node_waits_until_the_nodes_key_is_listed(monkeypatch, tmp_path, listed):
    encryption, row = open_encryption(monkeypatch, tmp_path, Phase.STRICT, *listed)
    async with running(encryption.loops()["encryption"]):
        starting = asyncio.create_task(encryption.wait_for_key(MagicMock()))
        await asyncio.sleep(1)
        assert not starting.done()
        row.wireguard = (KEY,)
        await asyncio.sleep(subsystem.MAX_RETRY_SECONDS)
        await settle()
        assert starting.done()


@pytest.mark.parametrize(
    ("phase", "listed", "seconds"),
    [(Phase.OFF, (), 0), (Phase.KEYS, (), 0), (Phase.STRICT, (KEY,), 0), (Phase.STRICT, (), subsystem.KEY_SECONDS)],
)
@in_fake_time
async def test_pod_waits_only_for_a_needed_key_and_for_a_limited_time(monkeypatch, tmp_path, phase, listed, seconds):
    encryption, _ = open_encryption(monkeypatch, tmp_path, phase, *listed)
    loop = asyncio.get_running_loop()
    started = loop.time()
    await encryption.wait_for_key(MagicMock())
    assert loop.time() - started == pytest.approx(seconds)
