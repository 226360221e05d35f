"""A replica's journal, limits and frames."""

import asyncio
import struct

import msgspec
import pytest

from cilia.envoy.gateway_link import Status, Update, read_frame
from services.gateway.config import Config
from services.gateway.envoy import find_limits
from services.gateway.requests import BURST_LINES, LINES_PER_SECOND, Sampler
from services.gateway.state import JOURNAL, MIN_GROWTH_BYTES, State

PART, KEY = ("part", "a"), ("secret", "shop/tls")


def test_replica_keeps_a_key_that_a_restarted_agent_could_not_fetch(tmp_path):
    state, partial = State(tmp_path), Update(sequence=1, is_full=True, unknown=(KEY,))
    state.apply(partial)
    assert not state.is_complete
    state.apply(Update(sequence=1, entries={PART: b"1", KEY: b"key"}))
    assert state.apply(partial) == {PART}
    assert (State(tmp_path).entries, State(tmp_path).is_complete) == ({KEY: b"key"}, True)


def test_cut_or_damaged_journal_gives_an_earlier_state_and_is_repaired(tmp_path):
    state, path = State(tmp_path), tmp_path / JOURNAL
    for sequence in (1, 2):
        state.apply(Update(sequence=sequence, entries={PART: b"%d" % sequence}))
    whole = path.read_bytes()
    for at in range(len(whole)):
        for data in (whole[:at], whole[:at] + b"\xc1" + whole[at + 1 :], whole[:at] + bytes(64)):
            path.write_bytes(data)
            state = State(tmp_path)
            assert state.entries == ({PART: b"%d" % state.sequence} if state.is_complete else {})
    state.apply(Update(sequence=3, entries={PART: b"3"}))
    assert State(tmp_path).entries == {PART: b"3"}


def test_journal_stays_small_under_many_changes(tmp_path):
    state = State(tmp_path)
    for sequence in range(100):
        state.apply(Update(sequence=sequence, entries={PART: bytes([sequence]) * 20_000}))
    assert (tmp_path / JOURNAL).stat().st_size < 2 * MIN_GROWTH_BYTES
    assert State(tmp_path).entries == state.entries


def test_limits_follow_the_cgroup_unless_they_are_set(tmp_path):
    (tmp_path / "cpu.max").write_text("50000 100000\n")
    (tmp_path / "memory.max").write_text(f"{1000 << 20}\n")
    assert find_limits(Config(), tmp_path)[:2] == (1, 600)
    assert find_limits(Config(workers=9, max_memory_mib=99), tmp_path)[:2] == (9, 99)
    (tmp_path / "memory.max").write_text("max\n")
    assert find_limits(Config(), tmp_path).memory_mib == 1024


def test_sampler_limits_a_flood_and_returns_to_every_request():
    sampler = Sampler(0.0)
    for tenth in range(100):
        sampler.count(5000 // sampler.weight, tenth / 10)
    assert LINES_PER_SECOND / 2 <= 50_000 / sampler.weight <= LINES_PER_SECOND * 1.1
    for second in range(11, 14):
        sampler.count(0, second)
    assert sampler.weight == 1


def test_sampler_grants_a_flood_one_burst_and_no_second_after_a_short_pause():
    sampler = Sampler(0.0)

    def unsampled_lines(start):
        lines = 0
        while sampler.weight == 1:
            lines += 10
            sampler.count(10, start + lines / 5000)
        return lines

    assert BURST_LINES <= unsampled_lines(0) < 1.2 * BURST_LINES
    sampler.count(0, 2)
    assert 0 < unsampled_lines(2) < 3 * LINES_PER_SECOND


async def read(kind, body):
    reader = asyncio.StreamReader()
    reader.feed_data(struct.pack("!IB", len(body), kind) + body)
    return (await read_frame(reader, 100))[0]


async def test_frames_and_fields_of_a_newer_release_are_skipped():
    assert await read(200, b"new") is None
    assert await read(1, msgspec.msgpack.encode({"sequence": 4, "new": 1})) == Status(sequence=4)


@pytest.mark.parametrize("body", [b"", bytes(101), b"\x81\xa8obstacle\xa1\xff", b"\x81\xa8sequence\xa1x"])
async def test_long_or_invalid_frame_ends_the_connection(body):
    with pytest.raises(ConnectionError):
        await read(1, body)
