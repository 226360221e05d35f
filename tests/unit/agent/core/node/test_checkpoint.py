"""Tests how often an agent saves its checkpoint, and which lists of sources it trusts."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from unittest.mock import MagicMock

import msgspec
import pytest

from cilia.contracts.ids import REVISIONS
from cilia.contracts.recovery import AGENT_RECOVERY, AGENT_RECOVERY_SOURCES, AskRecovery, Checkpoint, Sources
from services.agent.core.node.recovery import CHECKPOINT_FILE, SOURCES_FILE, RecoverySubsystem
from tests.fakes.clock import end, in_fake_time


async def call_here(function: Callable[..., None], *arguments: object) -> None:
    function(*arguments)


@pytest.mark.parametrize(
    ("nodes", "first_start", "is_prompt"), [(250, "a", True), (5000, "a", False), (5000, "", True)]
)
@in_fake_time
async def test_checkpoint_is_saved_late_only_if_it_merely_advances_in_a_large_cluster(
    nodes: int, first_start: str, is_prompt: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_saved() -> bool:
        return (tmp_path / CHECKPOINT_FILE).read_bytes() == msgspec.json.encode(Checkpoint(3, "a"))

    monkeypatch.setattr(asyncio, "to_thread", call_here)
    (tmp_path / SOURCES_FILE).write_bytes(msgspec.json.encode({"nodes": [*map(str, range(nodes))]}))
    (tmp_path / CHECKPOINT_FILE).write_bytes(msgspec.json.encode(Checkpoint(1, first_start)))
    node = MagicMock()
    task = asyncio.ensure_future(RecoverySubsystem(tmp_path, node, (), {}).loops()["memory"]())
    for checkpoint in (Checkpoint(2, first_start), Checkpoint(3, "a")):
        node.bus.on_checkpoint(checkpoint)
        await asyncio.sleep(0.3)
    assert is_saved() is is_prompt
    await asyncio.sleep(8)
    assert is_saved()
    await end(task)


def test_restarted_agent_spreads_its_connections_by_the_saved_number_of_nodes(tmp_path: Path) -> None:
    (tmp_path / SOURCES_FILE).write_bytes(msgspec.json.encode({"nodes": ["a", "b", "c"]}))
    node = MagicMock()
    RecoverySubsystem(tmp_path, node, (), {})
    assert node.bus.known_nodes == 3


@pytest.mark.parametrize(
    ("start", "history", "is_replaced"), [("a", 1, True), ("a", 0, False), ("b", 1, False), ("", 1, False)]
)
async def test_agent_forgets_a_source_only_for_a_list_from_its_own_history_and_start(
    start: str, history: int, is_replaced: bool, tmp_path: Path
) -> None:
    (tmp_path / SOURCES_FILE).write_bytes(msgspec.json.encode({"sources": ["directory/git"]}))
    (tmp_path / CHECKPOINT_FILE).write_bytes(msgspec.json.encode(Checkpoint(REVISIONS + 5, "a")))
    calls = RecoverySubsystem(tmp_path, MagicMock(), (), {}).calls()
    await calls[AGENT_RECOVERY_SOURCES.name][1](Sources(("kubernetes",), start, history))
    report = await calls[AGENT_RECOVERY.name][1](AskRecovery(1))
    assert report.sources == (("kubernetes",) if is_replaced else ("directory/git", "kubernetes"))
