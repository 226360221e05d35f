"""Two gateways on a bridge, with real speakers and the real egress_uplink program."""

import asyncio
import os
from contextlib import ExitStack, asynccontextmanager, closing
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from cilia.abi.structs import HostAddressKey, L2Claim
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace, ip
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.tc import Side, TrafficControl
from services.agent.base.datapath.loader.datapath import EGRESS_OBJECT
from services.agent.base.datapath.loader.egress_hooks import EGRESS_UPLINK
from services.agent.base.datapath.loader.uplinks import Segment
from services.agent.base.datapath.netlink.notifications import Monitor
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.features.egress.gateway.maps import CLAIMS
from services.agent.features.l2.adverts import MAGIC, Advert
from services.agent.features.l2.claims import QUERY_MAGIC
from services.agent.features.l2.election import ADVERT_TTL_SECONDS
from services.agent.features.l2.neighbours import ETHERNET, reply_to_arp, reply_to_solicitation
from services.agent.features.l2.rank import Candidate
from services.agent.features.l2.sockets import ADVERT_GROUP, ETH_P_ADVERT
from tests.unit.agent.features.egress.address.agents import GROUP, Agent
from tests.unit.agent.features.l2.test_neighbours import HELD, IPV4, IPV6, MAC, request, solicitation
from tests.unit.agent.loops import running, until

NODES = ("n1", "n2")
LOOPBACK, LOOPBACK_MAC = 1, bytes(6)
"""The device of BPF_PROG_TEST_RUN."""
RIVAL = bytes.fromhex("020000000009")


@pytest.fixture(scope="module")
def loaded():
    with ExitStack() as stack:
        found = {}
        for name in NODES:
            objects = load(OBJECTS_DIR / EGRESS_OBJECT, LoadOptions(programs=frozenset({EGRESS_UPLINK})))
            stack.callback(objects.close)
            claims = stack.enter_context(closing(objects.map(CLAIMS)))
            found[name] = SimpleNamespace(name=name, program=objects.program(EGRESS_UPLINK), claims=claims)
        yield found


@pytest.fixture
def gateways(loaded):
    yield loaded.values()
    for each in loaded.values():
        each.claims.delete_many([*each.claims.keys()])


@pytest.fixture
def holder(gateways):
    first, _ = gateways
    first.claims.update_many((HostAddressKey(each), L2Claim(LOOPBACK, MAC)) for each in HELD)
    return first


@pytest.fixture
def bridged(gateways):
    create_namespace(name := f"cilia-floating-{os.getpid()}")
    try:
        with inside(netns_path(name)), TrafficControl() as control:
            ip("", ["link add switch up type bridge"])
            for each in gateways:
                ip(
                    "",
                    [
                        f"link add {each.name} up type veth peer to-{each.name}",
                        f"link set to-{each.name} up master switch",
                    ],
                )
                control.ensure_clsact(ifindex(each.name))
                control.replace_filter(ifindex(each.name), Side.INGRESS, each.program.fileno(), EGRESS_UPLINK)
            yield gateways
    finally:
        delete_namespace(name)


@asynccontextmanager
async def agent_of(gateway):
    uplink, kernel = ifindex(gateway.name), MagicMock(monitor=Monitor)
    kernel.devices = SimpleNamespace(segments={uplink: Segment(gateway.name)}, uplinks=(uplink,))
    kernel.links.run = lambda work, *arguments: asyncio.sleep(0, work(*arguments))
    agent = Agent(gateway.name, "l2", (IPV4, IPV6), kernel=kernel, claims=gateway.claims)
    agent.subsystem.set_ready({GROUP})
    async with running(*agent.subsystem.loops().values()):
        yield agent


def held_by(gateway):
    return sorted(key.address for key, _ in gateway.claims.items())


async def wait_for_holder(winner, loser):
    async with asyncio.timeout(10):
        while held_by(winner) != HELD or held_by(loser):  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def response_to(gateway, frame):
    changed = gateway.program.test_run(frame).packet
    return None if changed == frame else changed


def election_frame(to, sender, addresses, magic=MAGIC):
    advert = Advert(Candidate(bytes(8)), 0, 1.2, b"".join(addresses))
    return ETHERNET.pack(to, sender, ETH_P_ADVERT) + advert.pack().replace(MAGIC, magic)


def test_kernel_answers_neighbours_exactly_as_the_agent_does(holder):
    for fields in ({}, {"psrc": "0.0.0.0"}, {"pdst": "203.0.113.81"}, {"op": 2}, {"psrc": IPV4}):
        assert response_to(holder, frame := request(**fields)) == reply_to_arp(frame, HELD, MAC), fields
    others = (solicitation({}, **each) for each in ({"tgt": "2001:db8::1"}, {"tgt": f"::ffff:{IPV4}"}, {"type": 136}))
    for frame in (solicitation({}), solicitation({"dst": IPV6}), solicitation({"hlim": 254}), *others):
        assert response_to(holder, frame) == reply_to_solicitation(frame, HELD, MAC)
    holder.claims.update(HostAddressKey(HELD[0]), L2Claim(LOOPBACK + 1, MAC))
    assert not response_to(holder, request())


def test_kernel_confirms_its_claims_until_another_node_claims_one(holder):
    query = election_frame(LOOPBACK_MAC, RIVAL, HELD, QUERY_MAGIC)
    assert not response_to(holder, election_frame(ADVERT_GROUP, MAC, HELD))  # a switch reflects it
    assert response_to(holder, query) == election_frame(RIVAL, LOOPBACK_MAC, HELD)
    assert not response_to(holder, query[:-1])
    assert not response_to(holder, election_frame(LOOPBACK_MAC, RIVAL, HELD))
    assert not response_to(holder, election_frame(ADVERT_GROUP, RIVAL, [bytes(16)] * 74 + HELD[1:]))
    assert held_by(holder) == HELD[:1]
    assert not response_to(holder, query)


async def test_address_stays_through_a_restart_and_moves_with_a_drain_or_a_failure(bridged):
    first, second = bridged
    async with agent_of(second) as standby:
        assert standby.problem() == f"{IPV4} is not announced: the L2 election has no winner yet"
        async with agent_of(first):
            await wait_for_holder(first, second)
            await until(lambda: not standby.problem())
        await asyncio.sleep(1.5 * ADVERT_TTL_SECONDS)
        assert (held_by(first), held_by(second), standby.problem()) == (HELD, [], "")
        async with agent_of(first) as restarted:
            assert held_by(first) == HELD
            for drained, order in (("n1", (second, first)), ("", (first, second))):
                restarted.set_policy(drained)
                standby.set_policy(drained)
                await wait_for_holder(*order)
            ip("", ["link set to-n1 down"])
            await wait_for_holder(second, first)
            assert restarted.problem().endswith("n1 has no link")
            assert (restarted.report().held, {*standby.report().held}) == ((), {IPV4, IPV6})
        standby.subsystem.set_ready(set())
        assert not held_by(second)
