"""Tests how the mesh benchmark times changes, and that an interrupted run keeps its results."""

import asyncio

import pytest

from bench.mesh.changes import beside_local, time_change
from bench.mesh.progress import figures_of
from bench.report import Figure, summarize


def test_mesh_benchmark_computes_remote_to_local_latency_ratio_per_change() -> None:
    found = {each.name: each.value for each in beside_local("known", [(1, 2), (10, 20), (100, 900)])}
    assert (found["known.ms"], found["known.local.ms"], found["known.ratio"]) == (20, 10, 2)


async def test_mesh_benchmark_fails_if_change_appears_complete_before_it_is_made() -> None:
    with pytest.raises(ExceptionGroup) as raised:
        await time_change(lambda: asyncio.sleep(0), _at_once())
    assert raised.group_contains(AssertionError, match="before its change")


async def _at_once() -> None:
    """End."""


def test_interrupted_benchmark_keeps_earlier_results() -> None:
    first = summarize("first.ms", "ms", [1])

    async def measure(figures: list[Figure]) -> None:
        figures.append(first)
        raise KeyboardInterrupt

    figures = figures_of(measure)
    assert next(figures) == first
    with pytest.raises(KeyboardInterrupt):
        next(figures)
