"""The route reconciler, over a kernel table in memory and without a running speaker."""

import zlib

import msgspec
import pytest

from cilia.contracts.announcements import BGP_CLASS, DEFAULT_CLASS, L2_CLASS, Attributes, Export, ServiceChoice
from cilia.contracts.services import Backend, Balancing
from laboratory.service_maps import service_view
from services.agent.features.bgp.desired import GRACEFUL_SHUTDOWN, DrainState
from services.agent.features.bgp.routes import RouteReconciler
from services.agent.features.bgp.speaker import Speaker, SpeakerState
from services.agent.features.bgp.table import Blackhole, read_routes

PREFIX = "203.0.113.1/32"
CHOICE = ServiceChoice(BGP_CLASS, balancer_ips=True)
PLAIN, TAGGED = Export("tor", 4, services=CHOICE), Export("tor", 4, Attributes(((1, 1),)), services=CHOICE)
WEB = service_view([], balancer_ips=("203.0.113.1",))


def local(node):
    return service_view(
        {"10.0.0.1": Backend(1, node=node)}, balancer_ips=("203.0.113.1",), balancing=Balancing(external_local=True)
    )


class Node:
    def __init__(self, directory):
        self.directory, self.kernel, self.writes, self.is_programmed = directory, set(), 0, True

    async def start(self):
        self.speaker = Speaker(str(self.directory))
        self.routes = RouteReconciler("here", self.speaker, self.run, lambda _: self.is_programmed)
        await self.routes.read()
        return self

    async def run(self, function, added=(), removed=()):
        if function is not read_routes:
            assert {each.metric for each in added} <= self.speaker.state.classes.keys()
            self.kernel, self.writes = (self.kernel | added) - removed, self.writes + 1
        return self.kernel

    async def step(self, export=PLAIN, drain=DrainState.NONE, is_complete=True, **views):
        self.routes.outdated |= views
        await self.routes.recompute_routes([export], drain, is_complete=is_complete)
        await self.routes.write([])
        return {each.prefix: self.speaker.state.classes[each.metric][0][1].communities for each in self.kernel}


@pytest.fixture
async def node(tmp_path):
    return await Node(tmp_path).start()


async def test_bgp_advertisement_waits_for_programmed_service_but_withdrawal_does_not(node):
    node.is_programmed = False
    assert not await node.step(web=local("here"))
    node.is_programmed = True
    assert PREFIX in await node.step()
    node.is_programmed = False
    assert PREFIX in await node.step(web=local("here"))
    assert not await node.step(web=local("there"))


async def test_bgp_route_of_shared_service_ip_is_withdrawn_with_last_local_backend(node):
    await node.step(web=local("here"), other=local("here"))
    assert PREFIX in await node.step(web=local("there"))
    assert not await node.step(other=local("there"))


async def test_restarted_agent_keeps_bgp_routes_and_attributes_until_services_sync(node):
    before = await node.step(TAGGED, web=WEB)
    await node.start()
    assert await node.step(is_complete=False) == before == {PREFIX: ((1, 1),)}
    assert not await node.step()


async def test_damaged_state_file_changes_no_bgp_route(node):
    await node.step(TAGGED, web=WEB)
    (node.directory / "bgp/state.json").write_text("{")
    await node.start()
    assert (await node.step(TAGGED, web=WEB), node.writes) == ({PREFIX: ((1, 1),)}, 1)


async def test_bgp_routes_are_withdrawn_while_the_configuration_cannot_be_written(node):
    await node.step(web=WEB)
    (obstacle := node.directory / "bgp/next.conf").mkdir()
    with pytest.raises(IsADirectoryError):
        await node.step(TAGGED, web=None, other=service_view([], balancer_ips=("203.0.113.2",)))
    assert not node.kernel
    obstacle.rmdir()
    assert await node.step(TAGGED) == {"203.0.113.2/32": ((1, 1),)}


async def test_drained_node_keeps_bgp_routes_only_for_local_traffic_policy_services(node):
    assert await node.step(drain=DrainState.WARNING, web=WEB) == {PREFIX: (GRACEFUL_SHUTDOWN,)}
    assert not await node.step(drain=DrainState.DONE, web=WEB)
    assert await node.step(drain=DrainState.DONE, web=local("here")) == {PREFIX: (GRACEFUL_SHUTDOWN,)}


@pytest.mark.parametrize(
    ("given", "is_advertised"),
    [(BGP_CLASS, True), (DEFAULT_CLASS, True), (L2_CLASS, False), ("example.com/other", False)],
)
async def test_load_balancer_class_determines_whether_service_is_advertised_over_bgp(node, given, is_advertised):
    assert (
        bool(await node.step(web=service_view([], balancer_ips=("203.0.113.1",), balancer_class=given)))
        is is_advertised
    )


async def test_blackhole_twin_of_release_0_4_is_removed_and_its_device_route_stays(node):
    route_class = (("tor", Attributes()),)
    checksum = zlib.crc32(msgspec.json.encode(route_class))
    twin, route = Blackhole(PREFIX, 1 + (checksum >> 1)), Blackhole(PREFIX, 0x9000_0000 + (checksum >> 2))
    node.speaker.state = SpeakerState({twin.metric: route_class, route.metric: route_class})
    node.kernel = {twin, route}
    await node.routes.read()
    assert PREFIX in await node.step(web=WEB)
    assert (node.kernel, node.writes) == ({route}, 1)


async def test_bgp_route_that_another_program_deleted_is_restored(node):
    await node.step(TAGGED, web=WEB)
    (route,) = node.kernel
    node.kernel = set()
    await node.routes.read()
    await node.step(TAGGED)
    assert (node.kernel, route.has_device) == ({route}, True)
