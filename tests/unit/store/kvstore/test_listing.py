"""Large reads: the ranges of their requests, and their compressed records."""

import zlib
from bisect import bisect_left
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Record, listing
from cilia.store.kvstore import listing as window
from cilia.store.kvstore.schema import message


@pytest.mark.parametrize(
    "name",
    [
        lambda n: f"node-{n // 10}/{n}",
        lambda n: f"{zlib.crc32(str(n).encode()):x}",
        lambda n: f"pool{n % 3}-with-a-long-name-ip-10-{n // 2000}-{n // 10 % 200}.internal/{n}",
    ],
)
def test_paged_etcd_read_covers_each_key_once_in_linear_time(
    name: Callable[[int], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(window, "FULL_RANGE_KEYS", 500)
    keys, limit = sorted(f"e/{name(n)}".encode() for n in range(25_000)), 100
    ranges, read, counts, goes_on = window.RangeWindow(b"e/", b"e0"), list[bytes](), [], True
    while goes_on:
        assert b"e/" <= ranges.start < ranges.end <= b"e0"
        found = keys[bisect_left(keys, ranges.start) : bisect_left(keys, ranges.end)]
        read += found[:limit]
        counts.append(len(found))
        kvs = [SimpleNamespace(key=key) for key in found[:limit]]
        goes_on = ranges.advance(SimpleNamespace(kvs=kvs, count=len(found), more=len(found) > limit), limit)
    assert read == keys
    assert sum(counts) < 15 * len(keys)  # 125 times without windows
    assert len(counts) < 5 * len(keys) / limit


def test_compressed_etcd_range_result_returns_keys_in_order_and_by_prefix(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "PAGE_BYTES", 30)
    records = [Record(f"{kind}/{n}", b"\xff", 1, n, 7) for kind in "bca" for n in range(20)]
    held = listing.Listing()
    run_sync(held.extend(records))
    assert (list(held), held.newest) == (records, records[19])
    for prefix in ("", "a/", "b/1", "c/19", "d"):
        assert list(held.below(prefix)) == [each for each in records if each.key.startswith(prefix)]


async def test_slow_etcd_page_read_is_retried_with_longer_timeouts() -> None:
    slow = Unavailable("etcd", "no answer")
    call = AsyncMock(side_effect=[slow, slow, message("RangeResponse")()])
    assert [page async for page, _ in Etcd(Mock(call=call), Mock(), Mock()).pages("e/", retries=2)] == [[]]
    assert [each.kwargs["patience"] for each in call.call_args_list] == [1, 3, 9]
