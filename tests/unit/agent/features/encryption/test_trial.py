"""Tests which probe results let an encryption step move traffic."""

from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from cilia.contracts.encryption import Phase, Plan, Step
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.features.encryption.trial import Trial
from services.agent.features.node_health import raw_sockets
from services.agent.features.node_health.settings import HealthConfig
from tests.fakes.encrypting_agent import new_key
from tests.unit.agent.features.node_health.nodes import node

ENABLE, DISABLE = (Step(Phase.HANDSHAKES), Step(Phase.SENDING)), (Step(Phase.SENDING), Step(Phase.PEERS))
ROTATE = Step(Phase.STRICT, 3), Step(Phase.STRICT, 4)
NO_ENDPOINT = HealthConfig(endpoint=False)


@pytest.fixture
def find_problem(monkeypatch):
    closed, keys = set(), tuple(replace(new_key(), slot=slot) for slot in (0, 1))

    async def run(phases, replies, *, skipped=(), has_failed=False, prefix="", **settings):
        async def exchange(probes, _):
            return {key for key, _ in probes} - {key for key, packet in probes if replies(packet)}

        monkeypatch.setattr(raw_sockets, "_exchange", exchange)
        own = node(1)
        trial = Trial(
            config=Config(node=own.name, ipv4=own.ipv4, **settings),
            devices=NodeDevices(1, 2, 3, (), 1500, subnets={4: ip_network(own.ipv4)}),
            plan=Plan(step=phases[0], skipped=skipped),
            following=phases[1],
            own=own,
            has_failed=has_failed,
            closed=closed,
        )
        return await trial.find_problem(
            replace(node(each), name=f"{prefix}n{each}", wireguard=keys) for each in range(2, 300)
        )

    return run


async def test_trial_finds_one_closed_node_among_many_unless_it_is_skipped(find_problem):
    closed = node(299).ipv4
    assert "of n299; the firewall must" in await find_problem(ENABLE, lambda packet: packet.path.via != closed)
    assert not await find_problem(ENABLE, lambda packet: packet.path.via != closed, skipped=("n299",))


@pytest.mark.parametrize("phases", [ENABLE, DISABLE])
async def test_trial_lets_traffic_leave_a_path_that_is_already_broken(find_problem, phases):
    assert not await find_problem(phases, lambda _: False)


async def test_failed_trial_does_not_pass_when_the_other_node_falls_silent(find_problem):
    assert await find_problem(ENABLE, lambda _: False, has_failed=True)


async def test_trial_without_replies_or_health_endpoints_stops_only_the_enabling_of_encryption(find_problem):
    assert "ICMP echo" in await find_problem(ENABLE, lambda _: False, health=NO_ENDPOINT)
    assert not await find_problem(DISABLE, lambda _: False, health=NO_ENDPOINT)


@pytest.mark.parametrize("fallback", NativeFallback)
async def test_trial_of_native_routing_needs_the_tunnel_only_if_it_is_the_fallback(find_problem, fallback):
    settings = {"routing": RoutingMode.NATIVE, "native_fallback": fallback}
    problem = await find_problem(DISABLE, lambda packet: not packet.path.vxlan_port, **settings)
    assert bool(problem) == (fallback is NativeFallback.TUNNEL)


@pytest.mark.parametrize("phases", [ENABLE, ROTATE])
async def test_trial_passes_if_only_the_health_endpoints_of_a_remote_cluster_reply(find_problem, phases):
    assert not await find_problem(phases, lambda packet: packet.destination.endswith(".0"), prefix="west/")


async def test_silent_remote_node_stops_a_rotation_only_after_it_has_failed_on_the_new_path(find_problem):
    assert not await find_problem(ROTATE, lambda _: False, prefix="west/", has_failed=True)
    assert await find_problem(ROTATE, lambda packet: not packet.path.device, prefix="west/")
    assert await find_problem(ROTATE, lambda _: False, prefix="west/")


async def test_blocked_trial_probes_only_the_closed_node_until_it_replies(find_problem):
    closed, probed = node(299).ipv4, set()

    def replies(packet):
        probed.add(packet.path.via)
        return packet.path.via != closed

    assert await find_problem(ENABLE, replies)
    probed.clear()
    assert await find_problem(ENABLE, replies)
    assert probed == {closed, ""}
    closed = node(298).ipv4
    assert "n298" in await find_problem(ENABLE, replies)
