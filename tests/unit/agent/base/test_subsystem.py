"""Tests that combining agent subsystems runs all their loops and rejects duplicate loop names."""

from collections.abc import Mapping

import pytest

from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem, merge_loops


class Named(Subsystem):
    def __init__(self, *names: str) -> None:
        self._names = names

    async def _run(self) -> None: ...

    def loops(self) -> Mapping[str, Loop]:
        return dict.fromkeys(self._names, self._run)


def test_agent_collects_background_loops_of_all_subsystems() -> None:
    assert merge_loops([Named("a", "b"), Subsystem(), Named("c")]).keys() == {"a", "b", "c"}


def test_duplicate_agent_background_loop_names_are_rejected() -> None:
    with pytest.raises(ValueError, match="Named reuses the loop names of another subsystem: b"):
        merge_loops([Named("a", "b"), Named("b", "c")])
