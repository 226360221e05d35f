"""Tests the simulated agents' NATS parser, and that unfinished storms are marked."""

from collections import Counter

import msgspec
import pytest

from bench.scale.storms.agent import read_part
from bench.scale.storms.connection import HEAD_BYTES, Connection
from bench.scale.storms.phases import recovery_figures
from cilia.contracts.distribution import SnapshotChunk


@pytest.mark.parametrize("step", [1, 7, 100, 1000])
def test_messages_are_parsed_however_stream_is_split(step: int) -> None:
    stream = b"MSG a 1 200\r\n%b\r\nPONG\r\nHMSG b 2 4 4\r\nhead\r\n-ERR no\r\nMSG c 3 r 1\r\nx\r\n" % (b"\r\n" * 100)
    seen = list[object]()
    connection = Connection(lambda *message: seen.append(message), seen.append)
    for at in range(0, len(stream), step):
        connection.data_received(stream[at : at + step])
    assert seen == [(b"a", b"\r\n" * (HEAD_BYTES // 2), 200), (b"b", b"", 0), "no", (b"c", b"x", 1)]


@pytest.mark.parametrize(("part", "is_last"), [(0, False), (300, True)])
def test_position_of_chunk_is_read_from_its_start(part: int, is_last: bool) -> None:
    assert read_part(msgspec.msgpack.encode(SnapshotChunk(200, 1 << 40, 70_000, part, is_last))) == (part, is_last)


@pytest.mark.parametrize(("left", "seconds", "note"), [(0, 20, ""), (50, 30, "COMPUTED"), (100, 20, "AT LEAST")])
def test_unfinished_storm_is_not_reported_as_measured(left: int, seconds: float, note: str) -> None:
    _, settled = recovery_figures("storm", [(10, Counter(nodes=100)), (20, +Counter(nodes=left))])
    assert (settled.value, settled.note.partition(":")[0]) == (seconds, note)
