"""Tests how the nodes' reports of announced addresses become a pool's condition."""

from types import SimpleNamespace

import pytest

from cilia.contracts.announcements import Announced
from cilia.runtime.errors import NoResponders
from services.loadbalancer.advertising.checks import GRACE_SECONDS, AnnouncementReports, PoolChecks
from services.loadbalancer.advertising.conditions import CONFIRMED, PENDING

ADDRESS = "203.0.113.1"
HOLDS = Announced((ADDRESS,), (ADDRESS,))


class Nodes:
    def __init__(self, *responses):
        self.responses = {f"n{number}": each for number, each in enumerate(responses)}
        self.reports, self.asked = AnnouncementReports(self.ask), 0

    async def ask(self, nodes, _addresses):
        self.asked += len(nodes)
        return {each: self.responses[each] for each in nodes}

    async def check(self, now):
        self.asked = 0
        return (await self.reports.check({"public": {ADDRESS}}, [*self.responses], now))["public"]


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (Announced(problems={"eth1 has no link": [ADDRESS]}), "on n1, eth1 has no link"),
        (None, "the agent of n1 does not respond"),
        (Announced(), "no node is eligible"),
    ],
)
async def test_unannounced_address_is_pending_and_then_a_problem_with_its_cause(response, cause):
    nodes = Nodes(Announced(), response)
    assert await nodes.check(0) == PENDING
    found = await nodes.check(GRACE_SECONDS)
    assert (found.status, found.is_problem, cause in found.message) == (False, True, True)
    nodes.responses["n0"] = HOLDS
    assert await nodes.check(GRACE_SECONDS) == CONFIRMED


async def test_round_asks_two_of_5000_nodes_once_the_holder_is_known():
    nodes = Nodes(*[Announced()] * 4999, HOLDS)
    assert (await nodes.check(0), await nodes.check(5), nodes.asked) == (CONFIRMED, CONFIRMED, 2)


async def test_two_holders_on_one_link_are_a_conflict():
    nodes = Nodes(HOLDS, HOLDS)
    assert [(await nodes.check(now)).reason for now in (0, 5, 60)] == ["Announced", "Pending", "Conflict"]


async def test_dead_agent_does_not_count_as_announcing():
    async def call_node(node, call, _request, **_options):
        if node == "live":
            return HOLDS
        raise NoResponders(node, call.name)

    checks = PoolChecks(SimpleNamespace(informer=SimpleNamespace(bus=SimpleNamespace(call_node=call_node))))
    assert await checks.ask(["live", "dead"], [ADDRESS]) == {"live": HOLDS, "dead": None}
