"""Tests which nodes a recovery takes for deleted."""

from cilia.bus import Bus
from cilia.contracts.recovery import NodeRecovery
from cilia.contracts.subjects import Subjects
from cilia.runtime.errors import NoResponders
from services.ipam.recovery_poll import RecoveryPoller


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
        roll_call = RecoveryPoller(self, 1)
        await roll_call.poll([*registered])
        return await roll_call.rejoin_nodes([*registered], [*skipped]), self.rejoining


async def test_etcd_recovery_removes_node_unknown_to_other_agents_only_if_unresponsive():
    assert await Agents(c="abc", a="ab", b="ab").conclude("abcd") == (["d"], ["c"])


async def test_etcd_recovery_removes_node_skipped_by_user_unless_it_responds():
    assert await Agents(a="abc", b="abc").conclude("abc", skipped="bc") == (["c"], [])


async def test_etcd_recovery_removes_no_node_when_one_agent_has_wrong_node_list():
    assert await Agents(a="abcd", b="abcd", c="c").conclude("abcd") == ([], [])


async def test_etcd_recovery_removes_no_node_when_agents_report_no_node_lists():
    assert await Agents(a="").conclude("ab") == ([], [])
