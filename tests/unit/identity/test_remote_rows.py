"""Tests that the identity component uses remote clusters' records only in its tables and
responses.
"""

import asyncio
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.identity_service import AllocateIdentity, CheckOwners, LocatePods
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.labels import CLUSTER
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, PodAddresses, PodKey, owner_number
from cilia.runtime.errors import Refused
from services.identity.address_history import AddressHistory
from services.identity.cache import IdentityCache
from services.identity.recovery import rows_to_restore
from tests.fakes.clock import in_fake_time
from tests.unit.identity.test_requests import KEYS, service

THEIRS, ONE = Identity(0x20100), EndpointId(1)
LABELS = f"k8s:app=web;k8s:{CLUSTER}=b;"
REMOTE = Endpoint(NodeName("b/n1"), ONE, THEIRS, "10.2.0.5", "fd02::5", "shop", "web")
LOCAL = Endpoint(NodeName("n1"), ONE, Identity(300), "10.2.0.5", "fd01::5", "shop", "web")


class Tables:
    """A cache, and the tables that its changes add up to."""

    def __init__(self, cache: IdentityCache | None = None) -> None:
        self.cache = cache or IdentityCache(KEYS)
        self.rows: dict[str, dict[Any, Any]] = {"identities": {}, "endpoints": {}, "addresses": {}}

    def write(self, key: str, value: bytes | None, revision: int = 1) -> None:
        for change in self.cache.delete(key) if value is None else self.cache.put(key, value, Revision(revision)):
            self.rows[change.table.name][change.key] = change.row
            if change.row is None:
                del self.rows[change.table.name][change.key]

    def pod(self, row: Endpoint, revision: int = 1) -> None:
        self.write(key_of(row), msgspec.json.encode(row), revision)


def key_of(row: Endpoint) -> str:
    return f"{KEYS.remote_endpoints if '/' in row.node else KEYS.endpoints}{row.node}/{row.id}"


def with_remote(cache: IdentityCache | None = None) -> Tables:
    tables = Tables(cache)
    tables.write(f"{KEYS.remote_identities}b/{THEIRS}", LABELS.encode())
    tables.pod(REMOTE)
    return tables


def test_remote_cluster_state_is_published_while_stored_in_etcd() -> None:
    tables = with_remote()
    assert tables.rows == {
        "identities": {THEIRS: IdentityRow(("k8s:app=web", f"k8s:{CLUSTER}=b"))},
        "endpoints": {EndpointKey(REMOTE.node, ONE): REMOTE},
        "addresses": {PodKey(THEIRS, REMOTE.node, ONE): PodAddresses(REMOTE.ipv4, REMOTE.ipv6, Revision(1))},
    }
    tables.write(key_of(REMOTE), None)
    tables.write(f"{KEYS.remote_identities}b/{THEIRS}", None)
    assert not any(tables.rows.values())


def test_remote_identities_are_excluded_from_allocation_gc_and_restore() -> None:
    cache = with_remote().cache
    assert (cache.identities, cache.unused(), cache.uses, cache.strays) == ({}, {}, {}, set())
    assert cache.identity_of(LABELS) is None
    assert dict(rows_to_restore(KEYS, cache).rows()) == {}


@in_fake_time
async def test_agents_learn_which_remote_cluster_pod_owns_an_ip() -> None:
    requests, *_ = await service()
    with_remote(requests.cache)
    located = await requests.locate(LocatePods((REMOTE.ipv6,)))
    assert (located.endpoints, located.labels) == ((REMOTE,), {THEIRS: ("k8s:app=web", f"k8s:{CLUSTER}=b")})
    changed = await requests.check_owners(CheckOwners(((REMOTE.ipv4, 0),), Revision(0)))
    assert changed.owners == ((REMOTE.ipv4, owner_number(REMOTE.node, ONE)),)


@in_fake_time
async def test_agent_learns_a_pods_age_only_if_it_knew_another_owner_of_the_ip() -> None:
    requests, *_ = await service()
    requests.cache.history.take()
    with_remote(requests.cache)
    changed = await requests.check_owners(CheckOwners(((REMOTE.ipv4, 0), (REMOTE.ipv6, 5)), Revision(0)))
    assert (len(changed.owners), [*changed.ages]) == (2, [REMOTE.ipv6])


@in_fake_time
async def test_pod_that_got_its_ip_before_a_reload_is_as_old_as_the_reload() -> None:
    """Without an age, the agent would end all flows to the pod, even those of the last second."""
    requests, *_ = await service()
    requests.cache.history = AddressHistory(asyncio.get_running_loop().time)
    requests.cache.clear()
    with_remote(requests.cache)
    request = CheckOwners(((REMOTE.ipv6, 5), ("10.99.0.1", 6)), Revision(0))
    await asyncio.sleep(5)
    assert (await requests.check_owners(request)).ages == {}
    requests.cache.history.take()
    await asyncio.sleep(20)
    assert (await requests.check_owners(request)).ages == {REMOTE.ipv6: 20}


@given(st.lists(st.tuples(st.sampled_from((LOCAL, REMOTE)), st.booleans()), max_size=8))
def test_local_pod_wins_address_conflict_with_remote_pod(history: list[tuple[Endpoint, bool]]) -> None:
    """A remote row never overrides a local one, even for an agent that receives only the remote."""
    tables, present = Tables(), dict[Endpoint, int]()
    for revision, (row, is_written) in enumerate(history, 1):
        tables.write(key_of(row), msgspec.json.encode(row) if is_written else None, revision)
        present = {each: since for each, since in (present | {row: revision}).items() if is_written or each != row}
        claims = {key.node: (each.ipv4, each.ipv6, each.since) for key, each in tables.rows["addresses"].items()}
        assert claims == {
            each.node: ("" if each is REMOTE and LOCAL in present else each.ipv4, each.ipv6, since)
            for each, since in present.items()
        }
        assert [*tables.cache.endpoints.by_addresses([LOCAL.ipv4])] == [
            each for each in (LOCAL, REMOTE) if each in present
        ][:1]


def test_local_identity_wins_id_conflict_with_remote_identity() -> None:
    tables = Tables()
    tables.write(KEYS.identity(THEIRS), b"k8s:app=ours;")
    tables.write(f"{KEYS.remote_identities}b/{THEIRS}", LABELS.encode())
    assert tables.rows["identities"][THEIRS].labels == ("k8s:app=ours",)
    tables.write(KEYS.identity(THEIRS), None)
    assert f"k8s:{CLUSTER}=b" in tables.rows["identities"][THEIRS].labels


def test_removing_cluster_keeps_identities_of_cluster_that_reused_its_id() -> None:
    tables = with_remote()
    tables.write(f"{KEYS.remote_identities}c/{THEIRS}", f"k8s:{CLUSTER}=c;".encode())
    tables.write(f"{KEYS.remote_identities}b/{THEIRS}", None)
    assert tables.rows["identities"] == {THEIRS: IdentityRow((f"k8s:{CLUSTER}=c",))}


@pytest.mark.parametrize("path", ["b/n1/1", "n1/1"])
def test_remote_cluster_data_cannot_replace_or_delete_local_endpoint(path: str) -> None:
    """The remote row's key contradicts its value, or names no cluster."""
    tables = Tables()
    tables.pod(LOCAL)
    with pytest.raises(ValueError, match="n1/1"):
        tables.write(KEYS.remote_endpoints + path, msgspec.json.encode(msgspec.structs.replace(LOCAL, name="forged")))
    tables.write(KEYS.remote_endpoints + path, None)
    assert [*tables.rows["endpoints"].values()] == [LOCAL]


@pytest.mark.parametrize("source", ["k8s", "container"])
@in_fake_time
async def test_identity_request_with_cluster_label_is_rejected(source: str) -> None:
    requests, etcd, _ = await service()
    with pytest.raises(Refused) as caught:
        await requests.allocate(AllocateIdentity(("app=web", f"{source}:{CLUSTER}=b"), "n1"))
    assert (caught.value.problem.field, caught.value.problem.value) == ("labels", f"{source}:{CLUSTER}=b")
    assert etcd.keys(KEYS.identities) == []
