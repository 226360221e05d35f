"""Tests what an agent reports about encryption while a recovery withholds its tables."""

from unittest.mock import AsyncMock, MagicMock

from cilia.contracts.encryption import Phase, Plan, Step
from services.agent.base.config import Config
from services.agent.features.encryption import subsystem
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.loops import running


@in_fake_time
async def test_agent_without_the_nodes_table_does_not_claim_that_its_key_is_unpublished(monkeypatch, tmp_path):
    reconciler = MagicMock(has_peers=False, revokes=False, apply=AsyncMock(return_value="no list of nodes"))
    monkeypatch.setattr(subsystem, "EncryptionReconciler", lambda *_: reconciler)
    kernel, node = MagicMock(saved_plan=Plan(1, Step(Phase.STRICT))), MagicMock()
    node.tables.nodes.rows.return_value = {}
    config = Config(node="n1", ipv4="192.0.2.1", state_directory=str(tmp_path))
    encryption = subsystem.EncryptionSubsystem(config, kernel, node, MagicMock())
    async with running(encryption.loops()["encryption"]):
        await settle()
    assert encryption.status_fields()["encryption"].waiting == "no list of nodes"
