"""Tests that republishing records after an etcd restore writes only differences and keeps newer
data.
"""

from cilia.store.kvstore import Txn, put
from cilia.store.replica.live_rows import KEYS_PER_TXN, LiveRows, restore_rows
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd

ROWS = {f"r/{number}": b"new" for number in range(3 * KEYS_PER_TXN)}


def restored() -> FakeEtcd:
    """Return an etcd that lacks rows, has old ones, and one too many."""
    etcd = FakeEtcd()
    etcd.set("other", b"")
    for key in list(ROWS)[: 2 * KEYS_PER_TXN]:
        etcd.set(key, b"new" if key.endswith("1") else b"old")
    etcd.set("r/gone", b"old")
    return etcd


@in_fake_time
async def test_only_missing_or_changed_keys_are_rewritten_after_etcd_restore() -> None:
    etcd = restored()
    kept = await etcd.get("r/1")
    await restore_rows(etcd, LiveRows(("r/",), lambda: ROWS))
    assert {key: etcd.value(key) for key in etcd.keys("r/")} == ROWS
    assert await etcd.get("r/1") == kept
    transactions = etcd.transactions
    await restore_rows(etcd, LiveRows(("r/",), lambda: ROWS))
    assert etcd.transactions == transactions


@in_fake_time
async def test_rewriting_keys_after_etcd_restore_retries_on_concurrent_write() -> None:
    etcd = restored()
    etcd.before_txn.append(lambda: etcd.apply(Txn((), [put(key, b"new") for key in list(ROWS)[:5]])))
    await restore_rows(etcd, LiveRows(("r/",), lambda: ROWS))
    assert {key: etcd.value(key) for key in etcd.keys("r/")} == ROWS
