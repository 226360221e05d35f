"""Tests which nodes a recovery takes for deleted."""

from cilia.bus import Bus
from cilia.contracts.recovery import NodeRecovery
from cilia.contracts.subjects import Subjects
from cilia.errors import NoResponders
from services.ipam.roll_call import RollCall


class Agents:
    """The running agents, each with its list of nodes. Later arguments have newer lists."""

    subjects = Subjects("test")

    def __init__(self, **lists):
        self.lists, self.rejoining = lists, []

    call, call_node = Bus.call, Bus.call_node

    async def request(self, subject, message, _reply, *, timeout):
        if (node := self.subjects.asked_node(subject)) not in self.lists:
            raise NoResponders(node, subject)
        self.rejoining += [node] if message.was_deleted else []
        return NodeRecovery("", (), 1 + list(self.lists).index(node), tuple(self.lists[node]))

    async def conclude(self, registered, skipped=""):
        roll_call = RollCall(self, 1)
        await roll_call.poll([*registered])
        return await roll_call.conclude([*registered], [*skipped]), self.rejoining


async def test_unlisted_nodes_are_removed_if_silent_and_rejoin_otherwise():
    assert await Agents(c="abc", a="ab", b="ab").conclude("abcd") == (["d"], ["c"])


async def test_a_skipped_node_is_removed_unless_it_responds():
    assert await Agents(a="abc", b="abc").conclude("abc", skipped="bc") == (["c"], [])


async def test_one_false_list_harms_no_node():
    assert await Agents(a="abcd", b="abcd", c="c").conclude("abcd") == ([], [])


async def test_agents_without_lists_decide_nothing():
    assert await Agents(a="").conclude("ab") == ([], [])
