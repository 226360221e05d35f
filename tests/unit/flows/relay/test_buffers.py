"""Tests that the flow relay's buffers stay bounded despite wrong clocks and hostile messages."""

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.flow_events import FlowBatch
from cilia.flows.observation import MAX_BATCH_BYTES, encode_batch
from cilia.flows.relay.live import Backlog
from cilia.flows.relay.sort_buffer import CAPACITY, HOLD_NS, SKEW_NS, SortBuffer
from tests.unit.cli.commands.samples import DROP, NODE1, NODE2
from tests.unit.flows.relay.nodes import START

wrong_clocks = st.sampled_from([0, 10**8, -(10**8), 3600 * 10**9, -3600 * 10**9])


@given(st.lists(st.tuples(st.sampled_from([NODE1, NODE2]), wrong_clocks, wrong_clocks)))
def test_flow_relay_delivers_promptly_in_per_node_order_despite_clock_skew(steps: list[tuple[str, int, int]]) -> None:
    waiting, left, now_ns = SortBuffer(), [], 0
    for place, (node, theirs, ours) in enumerate(steps):
        now_ns += 10**8
        flow = replace(DROP, node=node, sequence=place, time_ns=START + now_ns + theirs)
        waiting.add(node, [flow], now_ns, START + now_ns + ours)
        left += waiting.take(now_ns)
    left += waiting.take(now_ns + SKEW_NS + HOLD_NS)
    for node in (NODE1, NODE2):
        places = [place for place, step in enumerate(steps) if step[0] == node]
        assert [flow.sequence for flow in left if flow.node == node] == places


def test_flow_relay_buffer_stays_bounded_with_5000_nodes() -> None:
    waiting, left = SortBuffer(), 0
    for number in range(5000):
        waiting.add(f"node{number}", [replace(DROP, time_ns=START)] * 10, 0, START)
        left += len(waiting.take(0)) if len(waiting) >= CAPACITY else 0
        assert len(waiting) < CAPACITY
    assert left + len(waiting) == 50_000


HOSTILE = {
    "empty": b"",
    "too deep": b'{"x":' + b"[" * 50_000,
    "no time": encode_batch(FlowBatch(NODE1, (replace(DROP, time_ns=10**24),))),
    "no count": encode_batch(FlowBatch(NODE1, (), lost=10**400)),
    "no zlib": b"garbage",
    "no text": b'{"node": "\xff", "flows": []}',
    "another's batch": encode_batch(FlowBatch(NODE2, ())),
    "another's flow": encode_batch(FlowBatch(NODE1, (replace(DROP, node=NODE2),))),
}


@pytest.mark.parametrize("name", HOSTILE)
async def test_flow_relay_skips_malformed_message(name: str) -> None:
    backlog, good = Backlog(), FlowBatch(NODE1, (DROP,))
    backlog.put(NODE1, HOSTILE[name])
    backlog.put(NODE1, encode_batch(good))
    assert [await backlog.get(), await backlog.get()] == [None, good]


async def test_flow_relay_rejects_decompression_bomb() -> None:
    backlog = Backlog()
    backlog.put(NODE1, zlib.compress(b" " * MAX_BATCH_BYTES + encode_batch(FlowBatch(NODE1, ())), 1))
    assert await backlog.get() is None


async def test_flow_relay_reports_lost_flow_counts_of_evicted_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.flows.relay.live.BACKLOG_BYTES", 1)
    backlog = Backlog()
    backlog.put(NODE1, encode_batch(FlowBatch(NODE1, (DROP, DROP), 1, 5, 6)))
    backlog.put(NODE2, encode_batch(FlowBatch(NODE2, ())))
    assert [await backlog.get(), await backlog.get()] == [FlowBatch(NODE2, ()), FlowBatch(NODE1, (), 3, 5, 6)]
