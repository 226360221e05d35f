"""The check that detects a restored etcd, while the watch keeps delivering events."""

from cilia.store.kvstore import Etcd, Event, RestoreDetector


async def write(etcd: Etcd, key: str) -> Event:
    await etcd.put(key, b"")
    record = await etcd.get(key)
    assert record is not None
    return Event(record, removed=False)


async def test_watch_event_during_etcd_restore_check_is_not_mistaken_for_restore(etcd: Etcd, monkeypatch) -> None:
    """A key that is written often, such as a mesh's pulse, overtakes the reply to the check."""
    detector, txn = RestoreDetector(), etcd.txn
    detector.add([await write(etcd, "pulse")])

    async def overtaken(request):
        monkeypatch.undo()
        reply = await txn(request)
        detector.add([await write(etcd, "pulse")])
        return reply

    monkeypatch.setattr(type(etcd), "txn", lambda _, request: overtaken(request))
    assert await detector.check(etcd) > 0
