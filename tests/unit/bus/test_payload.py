"""Tests the size calculation of NATS messages and the decoding of replies."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.bus.config import BusConfig, authentication
from cilia.bus.connection import FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS, next_server
from cilia.bus.payload import read_reply, require_fit, with_trace
from cilia.contracts.ids import Revision
from cilia.contracts.messages import Empty, Problem, ProblemCode, Reply, Revised
from cilia.runtime.errors import Refused, TooLarge, Unavailable


@given(st.integers(0, 300), st.dictionaries(st.text("abc", min_size=1), st.text("xyz"), max_size=4))
def test_size_check_counts_payload_and_headers_like_nats_server(size: int, headers: dict[str, str]) -> None:
    on_the_wire = b"NATS/1.0\r\n" + b"".join(f"{k}: {v}\r\n".encode() for k, v in headers.items()) + b"\r\n"
    counted = size + (len(on_the_wire) if headers else 0)
    require_fit("it", bytes(size), headers, counted)
    with pytest.raises(TooLarge, match=f"it has {counted:,} bytes; the bus allows at most {counted - 1:,}"):
        require_fit("it", bytes(size), headers, counted - 1)


def test_nats_message_headers_are_unchanged_without_trace_context() -> None:
    assert with_trace(None) is None
    assert with_trace({}) is None
    assert with_trace({"a": "b"}) == {"a": "b"}


def test_successful_nats_reply_decodes_to_its_payload() -> None:
    payload = msgspec.json.encode(Reply(ok=Revised(Revision(7))))
    assert read_reply(payload, Revised, service="identity", call="release") == Revised(Revision(7))


def test_nats_error_reply_raises_refused_with_same_error_details() -> None:
    problem = Problem(ProblemCode.BUSY, "try again")
    with pytest.raises(Refused) as caught:
        read_reply(msgspec.json.encode(Reply[Empty](problem=problem)), Empty, service="ipam", call="grow")
    assert caught.value.problem == problem


@pytest.mark.parametrize(
    ("payload", "text"),
    [(b"{", "malformed response to 'grow'"), (b"{}", "empty response to 'grow'"), (b'{"ok": 7}', "malformed response")],
)
def test_malformed_nats_reply_error_names_component_and_rpc(payload: bytes, text: str) -> None:
    with pytest.raises(Unavailable, match=f"ipam is unavailable: {text}"):
        read_reply(payload, Revised, service="ipam", call="grow")


class Known:
    """A server as nats-py keeps it."""

    def __init__(self, name: str, failures: int) -> None:
        self.name = name
        self.reconnects = failures


def test_nats_reconnect_picks_least_failed_server_with_growing_backoff() -> None:
    servers = [Known("a", 3), Known("b", 1), Known("c", 2)]
    chosen, pause = next_server(servers, None)
    assert chosen.name == "b"
    assert FIRST_PAUSE_SECONDS <= pause <= 2 * FIRST_PAUSE_SECONDS
    _, longest = next_server([Known("a", 10_000)], None)
    assert MAX_PAUSE_SECONDS / 2 <= longest <= MAX_PAUSE_SECONDS


def test_only_configured_credentials_are_sent_on_nats_connect() -> None:
    assert authentication(BusConfig()) == {}
    assert authentication(BusConfig(nkey_seed_file="/a", credentials_file="/b")) == {
        "nkeys_seed": "/a",
        "user_credentials": "/b",
    }
