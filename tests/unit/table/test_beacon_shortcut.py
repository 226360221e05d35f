"""Tests that the fast path for beacons (table heartbeats) gives the same result as full
processing.
"""

from itertools import product

from cilia.contracts.distribution import Beacon
from cilia.table.shard import Snapshot, SubscribedShard


def test_state_heartbeat_fast_path_gives_same_result_as_full_processing() -> None:
    spans = [(since, sequence) for sequence in range(1, 5) for since in range(1, sequence + 1)]
    beacons = [
        Beacon(epoch, *span, heads) for epoch in (1, 2) for span in spans for heads in (None, {}, {"s": span[1]})
    ]
    for history in product(beacons, repeat=2):
        plain, short = SubscribedShard[int, int]("s"), SubscribedShard[int, int]("s")
        for each in (plain, short):
            each.feed_snapshot(Snapshot(1, 2, 0, {}))
        for beacon in history:
            plain.feed_beacon(beacon)
            stale = ["s"] if short.behind or short.suspect else []
            for each in SubscribedShard.advance_unchanged({"s": short}, beacon, stale):
                each.feed_beacon(beacon)
        assert vars(short) == vars(plain)
