"""Tests when the objects of a new kind are accepted."""

from types import SimpleNamespace

import pytest

from cilia.contracts.builds import Build, BuildGroup
from cilia.contracts.kinds import KINDS, Kind
from cilia.contracts.replicas import ReplicaStatus
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.store.replica.editions import require_known_kinds

NEW = Build(edition=2)
LEADER = ReplicaStatus("a", True, build=NEW)


@pytest.fixture
def responses(monkeypatch):
    given = {"mesh": NoResponders("mesh", "status")}

    async def respond(_bus, call, _message, **_):
        if isinstance(found := given.get(call.component, [LEADER]), Exception):
            raise found
        return found

    monkeypatch.setitem(KINDS, "Route", Kind("Route", "policy", "", edition=2))
    monkeypatch.setattr("cilia.store.replica.editions.call_replicas", respond)
    return given


async def find_refusal(*, key="Route//a", stored=(), is_recovering=False):
    try:
        await require_known_kinds(None, SimpleNamespace(is_recovering=is_recovering), stored, [key])
    except Refused as refused:
        return refused.problem.message
    return ""


@pytest.mark.parametrize(
    ("of_ipam", "named"),
    [
        ([LEADER, ReplicaStatus("b", False, build=Build(edition=1))], "ipam b"),
        ([ReplicaStatus("a", True, build=NEW, agents=(BuildGroup(Build(), 1, ("node7",)),))], "agent node7"),
        ([ReplicaStatus("a", False, build=NEW)], "the leader is missing"),
        ([ReplicaStatus("a", True, expected_replicas=2, build=NEW)], "a replica or"),
        (Unavailable("ipam", "timeout"), "ipam (no response)"),
        (NoResponders("ipam", "status"), "ipam (not running)"),
    ],
)
async def test_new_resource_kind_is_rejected_while_any_process_may_run_older_release(responses, of_ipam, named):
    assert not await find_refusal()
    responses["ipam"] = of_ipam
    assert named in await find_refusal()


async def test_version_check_outage_does_not_block_existing_resource_kinds_or_recovery(responses):
    responses["ipam"] = Unavailable("ipam", "timeout")
    assert not await find_refusal(key="Service/shop/web")
    assert not await find_refusal(stored=["Route//b"])
    assert not await find_refusal(is_recovering=True)


async def test_stored_object_confirms_the_kinds_of_its_edition_but_no_later_kind(responses):
    responses["ipam"] = Unavailable("ipam", "timeout")
    assert not await find_refusal(key="HTTPRoute/shop/web", stored=["Gateway"])
    assert await find_refusal(stored=["Gateway"])


async def test_stopped_recorder_does_not_block_a_new_kind(responses):
    responses["recorder"] = NoResponders("recorder", "status")
    assert not await find_refusal()
