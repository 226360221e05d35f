"""Tests when a process freezes and unfreezes its heap for Python's garbage collector."""

from unittest.mock import Mock, call

import pytest

from cilia.runtime.process import heap


def test_python_gc_heap_is_frozen_after_slow_collections_until_it_doubles(monkeypatch: pytest.MonkeyPatch) -> None:
    collector, system, clock, cpu = Mock(), Mock(), Mock(return_value=0), Mock()
    monkeypatch.setattr(heap, "gc", collector)
    monkeypatch.setattr(heap, "sys", system)
    freezer = heap.Freezer(clock, cpu)

    def collect(seconds: float, blocks: int, generation: int = 2) -> object:
        collector.reset_mock()
        cpu.side_effect, system.getallocatedblocks.return_value = [0, seconds], blocks
        for phase in ("start", "stop"):
            freezer(phase, {"generation": generation})
        return collector.mock_calls

    assert collect(0.001, 10) == []
    assert collect(1, 10, generation=1) == []
    assert collect(1, 10) == [call.freeze()]
    assert collect(1, 100) == [call.freeze()]
    clock.return_value = heap.SETTLE_SECONDS
    assert collect(1, 190) == [call.freeze()]
    assert collect(1, 210) == [call.unfreeze()]
    assert collect(1, 210) == [call.freeze()]
