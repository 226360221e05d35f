"""Tests what a node enforces and reports after boots and rollbacks, with maps in memory."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from cilia.contracts.host_policy import HOST_VERSIONS, NO_VERSION, HostAssignment, HostState
from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.tables import PolicyEntry
from services.agent.base.address import prefix
from services.agent.base.config import Config
from services.agent.core.ipcache.location import Location
from services.agent.features.host_firewall import reconciler
from services.agent.features.host_firewall.guards import Surroundings
from services.agent.features.host_firewall.probation import Probation
from services.agent.features.host_firewall.saved import Saved, read_saved, write_saved
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT
from tests.unit.agent.core.policy.test_reconciler import port

OLD, NEW = HOST_VERSIONS[:2]
SECONDS = 0.3
UNCONFIRMED = HostAssignment(NEW, 1, SECONDS, needs_author=True)


class Node:
    """A node's disk and maps, which outlive its agent."""

    def __init__(self, directory, monkeypatch):
        self.config = Config(node="node1", ipv4="192.0.2.1", state_directory=str(directory))
        self.state, self.gone, self.ipcache = None, set(), {}
        self.maps = Mock(read_state=lambda: self.state, write_state=lambda state: setattr(self, "state", state))
        monkeypatch.setattr(reconciler, "FirewallMaps", lambda *_: self.maps)
        monkeypatch.setattr(reconciler, "probe_servers", AsyncMock(return_value={}))
        self.start()

    def start(self):
        kernel = AsyncMock(host_hooks=Mock(error=""))
        kernel.readers.run.return_value, kernel.links.run.return_value = [], MagicMock()
        versions = Mock(
            policy=Mock(pinned=()),
            slot=lambda version: int(bool(version)),
            is_gone=self.gone.__contains__,
            is_lost=self.gone.__contains__,
            is_delivered=lambda version: bool(version) and version not in self.gone,
            why_unready=AsyncMock(return_value=""),
            resolved_entries=lambda version: (
                {} if version in self.gone else {port(22, PREFIX_SCOPE + 1): PolicyEntry(False, 1)}
            ),
            ipcache=lambda: self.ipcache,
        )
        around, saved = Mock(current=Surroundings(), why_incomplete=str), read_saved(self.config)
        self.firewall = reconciler.FirewallReconciler(
            self.config, kernel, versions=versions, around=around, saved=saved, own=set
        )

    def boot(self):
        self.state = None
        self.start()

    async def step(self, assignment):
        await self.firewall.step(lambda: assignment)
        return self.firewall.describe(assignment)

    async def roll_back(self):
        await self.step(UNCONFIRMED)
        await asyncio.sleep(SECONDS)
        return await self.step(UNCONFIRMED)

    def lose_version_and_snapshot(self):
        self.gone.add(OLD)
        write_saved(self.config, Saved(Probation(OLD), Surroundings()))
        self.start()


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


async def confirm(node, version):
    assert await node.step(HostAssignment(version, 2, 100)) == (HostState.CONFIRMED, "")


async def test_booted_node_enforces_a_snapshot_of_60000_prefixes(node):
    node.ipcache = {prefix(f"198.18.{each >> 8}.{each & 255}/32"): Location(PREFIX_SCOPE + 1) for each in range(60_000)}
    await confirm(node, OLD)
    node.boot()
    await node.step(None)
    assert node.state.confirmed_subject == SNAPSHOT_SUBJECT
    assert len(node.maps.set_snapshot_peers.call_args.args[0]) == 60_000


async def test_version_is_never_saved_as_confirmed_without_its_snapshot(node, monkeypatch):
    written = []
    monkeypatch.setattr(reconciler, "write_saved", lambda _, saved: written.append(saved))
    for version in (OLD, NEW):
        await confirm(node, version)
    assert all(each.snapshot for each in written if each.probation.confirmed)


async def test_rollback_to_a_lost_version_enforces_its_snapshot(node):
    await confirm(node, OLD)
    node.gone.add(OLD)
    assert (await node.roll_back())[0] is HostState.ROLLED_BACK
    assert (node.state.confirmed_subject, node.firewall.loss) == (SNAPSHOT_SUBJECT, "")
    assert (node.firewall.enforced(), node.firewall.is_on_snapshot) == (OLD, True)
    await node.step(HostAssignment(NEW, 2, 100, needs_author=True))
    assert (node.firewall.enforced(), node.firewall.is_on_snapshot) == (NEW, False)


@pytest.mark.parametrize("replacement", [NEW, NO_VERSION])
async def test_rollback_without_version_and_snapshot_opens_the_node_and_says_so_until_a_replacement(node, replacement):
    await confirm(node, OLD)
    node.lose_version_and_snapshot()
    await node.step(None)
    assert node.state.confirmed_subject == OLD  # it keeps its entries until a probation begins
    await node.roll_back()
    for event in (node.start, node.boot, node.start):
        event()
        state, reason = await node.step(UNCONFIRMED)
        assert (node.state, state) == (None, HostState.ROLLED_BACK)
        assert "the node is open" in reason
    assert not (await node.step(HostAssignment(replacement, 2, 100)))[1]
    node.start()
    assert not node.firewall.loss


async def test_node_that_boots_without_version_and_snapshot_says_that_it_is_open(node):
    node.lose_version_and_snapshot()
    for _ in range(2):
        await node.step(None)
        assert node.state is None
        assert "the node is open" in node.firewall.loss
        node.start()
