"""The BGP subsystem, with a fake clock, kernel and speaker."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec.structs import replace

from cilia.contracts.announcements import Announcements, Peering
from cilia.contracts.bgp import ESTABLISHED, BgpPeer, BgpPeers
from cilia.contracts.loadbalancer import ServiceScope
from cilia.kernel.bird.config import Session, protocol_name
from cilia.kernel.bird.control import REPLY_SECONDS, SessionState
from cilia.runtime.errors import Unavailable
from services.agent.base.config import Config
from services.agent.base.reconcile.plan import Status
from services.agent.core.balancer.change_check import ChangeCheck
from services.agent.features.announced_addresses import AnnouncementsSubsystem
from services.agent.features.bgp import monitor, speaker, subsystem
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.bgp.host import read_host
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.bgp.test_routes import PLAIN, TAGGED, WEB
from tests.unit.agent.loops import running

PEERING = Peering("main", "tor", 64513, 64512, "192.0.2.254", peer_config="tor", router_id="192.0.2.1")
ROW = Announcements(peerings=(PEERING,), exports=(PLAIN,))
(ADDRESS,) = WEB.service.balancer_ips
STALL = "the BGP speaker has not applied the change"


class Views(dict):
    select_public = dict.copy


class Node:
    def __init__(self, directory):
        self.config = Config(node="n1", ipv4="192.0.2.1", state_directory=str(directory))
        self.routes, self.is_frozen = set(), False
        self.bus, self.balancer = MagicMock(call_node=AsyncMock()), MagicMock()
        self.balancer.directory.views = Views({"default/web": WEB})
        self.balancer.reconciler.plan = MagicMock(applied={WEB.service.id}, status=lambda _: Status.DONE)

    async def run_command(self, *_):
        if self.is_frozen:
            await asyncio.sleep(REPLY_SECONDS)
            raise Unavailable("the BGP speaker", "it does not respond")

    async def run_in_kernel(self, function, added=(), removed=()):
        if function is read_host:
            return MagicMock()
        self.routes = self.routes.union(added).difference(removed)
        return self.routes

    @asynccontextmanager
    async def started(self):
        self.announced, kernel = AnnouncementsSubsystem(self.bus, "n1"), MagicMock()
        self.exchange = BgpExchange()
        kernel.links.run = self.run_in_kernel
        self.bgp = subsystem.BgpSubsystem(self.config, kernel, self.announced, self.balancer, self.exchange)
        async with running(*map(self.bgp.loops().get, ("bgp", "bgp sessions"))):
            await self.follow(ROW)
            yield

    async def follow(self, row):
        self.announced.changed.emit(row)
        await asyncio.sleep(16)

    async def check(self, **scope):
        await self.announced.check_change(check := ChangeCheck(ServiceScope(**scope), self.balancer.directory))
        return check.obstacles, check.announcements


@pytest.fixture
def node(tmp_path, monkeypatch):
    made, states = Node(tmp_path), {protocol_name("main", "tor"): SessionState(ESTABLISHED, families=(4,))}
    monkeypatch.setattr(asyncio, "to_thread", lambda work, *arguments: asyncio.sleep(0, work(*arguments)))
    monkeypatch.setattr(subsystem, "resolve_session", lambda peering, *_: Session(peering))
    monkeypatch.setattr(monitor, "parse_sessions", lambda _: states)
    monkeypatch.setattr(monitor.Monitor, "ping_routers", AsyncMock())
    for module in (monitor, speaker):
        monkeypatch.setattr(module, "run_command", made.run_command)
    return made


@in_fake_time
async def test_frozen_speaker_leaves_the_announcement_of_a_service_to_other_nodes(node):
    async with node.started():
        assert await node.check(names=("default/web",)) == ([], {ADDRESS: ""})
        node.is_frozen = True
        assert await node.check(names=("default/web",)) == ([], {ADDRESS: STALL})
        assert await node.check(names=("default/other",)) == ([], {})


@in_fake_time
async def test_frozen_speaker_blocks_only_the_bgp_objects_that_change_its_configuration(node):
    async with node.started():
        node.is_frozen = True
        assert await node.check(changes_bgp=True, needs_bgp=True) == ([], {ADDRESS: STALL, "routes by BGP": STALL})
        for exports in ((), (TAGGED,)):
            await node.follow(replace(ROW, exports=exports))
            assert await node.check(changes_bgp=True) == ([STALL], {})


@in_fake_time
async def test_drained_node_keeps_its_routes_until_another_node_advertises(node):
    drained = replace(ROW, draining=True, is_leaving=True, substitutes=("n2",))
    other = BgpPeer("n2", "main", "tor", "198.51.100.1", 64513, 64512, "idle")
    async with node.started():
        node.bus.call_node.return_value = BgpPeers((other,))
        await node.follow(drained)
        assert node.routes
        assert "drained, but keeps its BGP routes" in "".join(node.bgp.warnings())
        node.bus.call_node.return_value = BgpPeers((replace(other, state=ESTABLISHED, advertised=1),))
        await node.follow(drained)
        assert not node.routes
        assert not any(node.bgp.warnings())
