"""Tests parsing of CLI argument values, and that errors show the input and the expected format."""

from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.cli.commands.arguments import (
    BadNumber,
    BadPair,
    BadTime,
    parse_count,
    parse_pair,
    parse_seconds,
    parse_since,
)

NOW_NS = 1_700_000_000_000_000_000


@given(st.integers(1, 10**12))
def test_count_argument_accepts_positive_integer(number: int) -> None:
    assert parse_count(str(number)) == number


@given(st.text(max_size=6).filter(lambda text: not (text.isascii() and text.isdigit() and int(text))))
def test_invalid_count_argument_is_quoted_in_error(text: str) -> None:
    with pytest.raises(BadNumber) as caught:
        parse_count(text)
    assert str(caught.value) == f"{text!r} is not a whole number above 0"


@given(st.floats(min_value=1e-6, max_value=1e9))
def test_duration_argument_accepts_any_positive_number(seconds: float) -> None:
    assert parse_seconds(repr(seconds)) == seconds


@pytest.mark.parametrize("text", ["0", "-1", "-0.0", "inf", "nan", "1e999"])
def test_non_positive_or_non_finite_duration_argument_is_rejected(text: str) -> None:
    with pytest.raises(BadNumber, match="is not a time in seconds above 0"):
        parse_seconds(text)


@pytest.mark.parametrize("text", ["", "soon", "1x", "1,5", "0x10"])
def test_non_numeric_duration_argument_is_rejected(text: str) -> None:
    with pytest.raises(BadNumber, match=r"is not a time in seconds$"):
        parse_seconds(text)


@given(key=st.text(min_size=1).filter(lambda text: "=" not in text), value=st.text())
def test_key_value_argument_is_split_at_first_equals_sign(key: str, value: str) -> None:
    assert parse_pair(f"{key}={value}") == (key, value)


@pytest.mark.parametrize("text", ["", "app", "=web", "="])
def test_malformed_key_value_argument_is_rejected(text: str) -> None:
    with pytest.raises(BadPair, match="is not key=value"):
        parse_pair(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90s", 90), ("30m", 1800), ("24h", 86_400), ("7d", 604_800), ("0s", 0), ("1.5h", 5400), ("1h30m", 5400)],
)
def test_since_flag_duration_is_subtracted_from_current_time(
    text: str, seconds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time_ns", lambda: NOW_NS)
    assert parse_since(text) == NOW_NS - seconds * 10**9


@given(st.datetimes(datetime(1971, 1, 1), datetime(2100, 1, 1)).map(lambda time: time.replace(microsecond=0)))
def test_since_flag_timestamp_defaults_to_local_time(time: datetime) -> None:
    assert parse_since(time.isoformat()) == int(time.timestamp()) * 10**9


def test_since_flag_timestamp_accepts_utc_offset() -> None:
    assert parse_since("2026-01-31T12:00+00:00") == parse_since("2026-01-31T13:00+01:00")
    assert parse_since("2026-01-31") == parse_since("2026-01-31T00:00")


@pytest.mark.parametrize("text", ["", "h", "7", "7w", "-1h", "yesterday", "2026-13-01", "12:00"])
def test_invalid_since_flag_value_is_rejected(text: str) -> None:
    with pytest.raises(BadTime, match="neither an age such as 90s, 30m, 24h or 7d, nor a time such as"):
        parse_since(text)


def test_duration_argument_accepts_kubectl_style_units() -> None:
    assert [*map(parse_seconds, ("30s", "2m", "500ms"))] == [30, 120, 0.5]
