"""From the policy component's journal and an agent's event to Hubble's policy events."""

import json
from collections.abc import Collection
from typing import Any, cast

import pytest

from cilia.bus import Bus
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.policy_edits import EditsListed, ListEdits
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import PolicyObject
from cilia.flows.hubble.notifications import encode_event
from cilia.flows.hubble.observer import PolicyEdits
from cilia.runtime.errors import NoResponders
from services.agent.core.events.log import EventLog
from services.agent.core.events.sources import record_policy_change
from services.policy.resolution.journal import PAGE_EDITS, Journal
from services.policy.resolution.stored import StoredPolicy

CNP = "CiliumNetworkPolicy"
DB = PolicyObject(CNP, "shop", "db", json.dumps({"spec": {}, "specs": [{"labels": [{"key": "team", "value": "a"}]}]}))


class Cluster:
    """A journal behind a bus, one agent, and one stream."""

    subjects, connected = Subjects("test"), True

    def __init__(self) -> None:
        self.journal, self.log, self.edits = Journal(), EventLog(NodeName("n1")), PolicyEdits(cast(Bus, self))
        self.requests, self.is_down = 0, False

    call, call_node = Bus.call, Bus.call_node

    async def request(self, _subject: str, request: ListEdits, _reply: type, **_: Any) -> EditsListed:
        self.requests += 1
        if self.is_down:
            raise NoResponders("policy", "edits")
        return self.journal.page(request.after, request.at_least)

    def apply(self, revision: int, *names: str, subjects: Collection[int] = (300,)) -> None:
        self.journal.record(revision, {f"{CNP}/shop/{name}": DB for name in names}, {}, subjects)

    async def realise(self, revision: int) -> list[Any]:
        record_policy_change(self.log, {Identity(300): Revision(revision)})
        event = self.log.after(0)[-1]
        return [
            encode_event(event, "test", each).agent_event.policy_update for each in await self.edits.edits_for(event)
        ]


async def test_hubble_emits_one_event_per_policy_change_that_affects_the_node() -> None:
    cluster = Cluster()
    cluster.apply(2, "before-the-agent")
    assert await cluster.realise(4) == []
    cluster.apply(5, "a")
    cluster.apply(6, "elsewhere", subjects=(301,))
    cluster.apply(7, "everywhere", subjects=range(1000))
    assert [each.revision for each in await cluster.realise(8)] == [5, 7]
    assert await cluster.realise(9) == []


async def test_hubble_fetches_large_policy_revision_once_in_pages() -> None:
    cluster = Cluster()
    cluster.apply(5, *map(str, range(PAGE_EDITS + 1)))
    assert len(await cluster.realise(5)) == PAGE_EDITS + 1
    await cluster.realise(5)
    assert cluster.requests == 2


async def test_restarted_policy_component_knows_the_last_update_of_each_policy() -> None:
    cluster = Cluster()
    cluster.journal.reset({f"{CNP}/shop/db": StoredPolicy(DB, Revision(5))})
    (update,) = await cluster.realise(5)
    assert (update.rule_count, update.labels[-1]) == (2, "unspec:team=a")


@pytest.mark.parametrize(("kind", "document", "counts"), [(CNP, "{", [0]), ("CiliumCIDRGroup", '{"spec":{}}', [])])
async def test_hubble_policy_events_count_no_rules_for_corrupt_policy_or_cidr_group(
    kind: str, document: str, counts: list[int]
) -> None:
    cluster = Cluster()
    cluster.journal.record(5, {f"{kind}//x": PolicyObject(kind, "", "x", document)}, {}, None)
    assert [each.rule_count for each in await cluster.realise(5)] == counts


async def test_hubble_does_not_query_unavailable_policy_component_for_each_event() -> None:
    cluster = Cluster()
    cluster.is_down = True
    assert (await cluster.realise(5), await cluster.realise(6), cluster.requests) == ([], [], 1)
