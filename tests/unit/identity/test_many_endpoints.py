"""Reloads and searches of the identity component that must not handle all endpoints at once."""

from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from cilia.client.session import Session
from cilia.contracts.identity_service import PodsLocated
from cilia.contracts.keys import Keys
from cilia.contracts.tables import ADDRESSES, ENDPOINTS, Endpoint
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import NoResponders, Unknown
from cilia.store.kvstore import Changes, Event, Record, Reset
from cilia.store.replica.informer import Informer
from cilia.table.publisher import TablePublisher
from services.identity import requests
from services.identity.cache import IdentityCache

KEYS = Keys("test")
PODS = [Endpoint("node1", n, 300, f"10.0.0.{n}", "", "shop", f"web-{n:03}") for n in range(1, 241)]


def record(pod: Endpoint, revision: int = 1) -> Record:
    return Record(KEYS.endpoint(pod.node, pod.id), msgspec.json.encode(pod), revision, revision)


def loaded(pods: list[Endpoint]) -> tuple[IdentityCache, Informer]:
    cache = IdentityCache(KEYS)
    informer = Informer(Mock(epoch=1), (), cache, [TablePublisher(Mock(), table) for table in (ENDPOINTS, ADDRESSES)])
    informer.take(Reset(1, [*map(record, pods)]))
    informer.ready.set()
    return cache, informer


def states_during(step: Reset | Changes, pods: list[Endpoint]) -> set[tuple[int, int, int]]:
    cache, informer = loaded(pods)
    table = informer.publishers[0].changelog
    return {(table.sequence, len(table.rows["node1"]), cache.count_users(300)) for _ in informer._apply_step(step)}


def test_identity_cache_reload_never_exposes_partial_state() -> None:
    assert states_during(Reset(2, [*map(record, PODS[3:10])]), PODS[:5]) == {(1, 5, 5), (2, 7, 7)}


def test_large_identity_cache_update_yields_only_between_etcd_revisions() -> None:
    events = tuple(Event(record(pod, 2 + n // 80), False) for n, pod in enumerate(PODS))
    assert states_during(Changes(1, 9, events), []) == {(3, 160, 160), (9, 240, 240)}


async def test_cli_finds_endpoints_by_paged_search_without_reading_all_endpoints(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(requests, "PAGE_BYTES", 3000)
    monkeypatch.setattr("cilia.client.session.MAX_SUGGESTED", 10)
    index = loaded(PODS[::-1])[0].endpoints
    request = AsyncMock(
        side_effect=lambda _, asked, *__, **___: run_sync(requests.search_endpoints(index, asked.search))
    )
    session = Session(Mock(request=request), "test")
    monkeypatch.setattr(session, "read", AsyncMock(side_effect=AssertionError))
    assert await session.endpoints(namespace="shop") == PODS
    assert request.call_count > 1
    assert await session.endpoint("shop/web-007") == PODS[6]
    with pytest.raises(Unknown):
        await session.endpoint("shop/db")


@pytest.mark.parametrize("response", [PodsLocated(()), NoResponders("identity", "locate")])
async def test_cli_reads_all_endpoints_if_identity_component_cannot_search(
    response: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = Session(Mock(request=AsyncMock(side_effect=[response])), "test")
    monkeypatch.setattr(session, "read", AsyncMock(return_value=dict(enumerate(PODS))))
    assert await session.endpoint("shop/web-007") == PODS[6]
