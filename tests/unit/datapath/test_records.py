"""Tests the compression of records that a process keeps in memory."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.datapath.records import MAX_SMALL_BYTES, RecordCompressor

COMPRESSOR = RecordCompressor()


@given(st.lists(st.tuples(st.binary(max_size=300), st.integers(1, 150)), max_size=8))
def test_record_with_repetitions_is_restored(runs: list[tuple[bytes, int]]) -> None:
    record = b"".join(text * times for text, times in runs)
    assert COMPRESSOR.expand(COMPRESSOR.compress(record)) == record


@pytest.mark.parametrize("period", [1, 128, 129, 255, 256, 2 * MAX_SMALL_BYTES])
def test_record_is_restored_at_the_limits_of_the_format(period: int) -> None:
    for size in (*range(300), MAX_SMALL_BYTES, MAX_SMALL_BYTES + 1):
        record = (Random(size).randbytes(period) * (size // period + 1))[:size]
        assert COMPRESSOR.expand(COMPRESSOR.compress(record)) == record


def test_record_of_similar_rows_shrinks_to_a_third() -> None:
    record = b"".join(b"a row of a map with the number %c" % number for number in range(20))
    assert len(COMPRESSOR.compress(record)) < len(record) / 3


@pytest.mark.parametrize("packed", [b"\x05ab", b"\x80\x01", b"\x00a" + b"\xfe\x01" * 100])
def test_damaged_record_is_not_expanded_beyond_the_buffers(packed: bytes) -> None:
    assert COMPRESSOR.expand(packed) == b""
