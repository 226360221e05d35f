"""Tests that CNI deletions queued on disk run once, and never affect a container that was
re-added.
"""

import os
from pathlib import Path

from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.features.cni.calls import Runtime, message
from tests.unit.agent.loops import running


def names(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()}


@in_fake_time
async def test_queued_cni_del_is_executed_and_dequeued(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    (tmp_path / "1.del").write_bytes(message("DEL", "one"))
    (tmp_path / "2.del").write_bytes(message("DEL", "unknown"))
    async with running(lambda: runtime.deletions.run(runtime.plugin.delete)):
        await settle()
    assert (runtime.pods(), names(tmp_path)) == ({}, set())


@in_fake_time
async def test_queued_cni_del_spares_recreated_container(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    (former,) = runtime.pods().values()
    (tmp_path / "1.del").write_bytes(message("DEL", "one"))
    assert (await runtime.call("ADD")).status == 0
    (pod,) = runtime.pods().values()
    assert (pod.id != former.id, names(tmp_path)) == (True, set())


@in_fake_time
async def test_corrupt_files_in_cni_del_queue_are_moved_aside(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD")
    kept = {
        "cut.del": message("DEL", "one")[:-5],
        "add.del": message("ADD", "one"),
        "odd.del": b"\xff",
        "empty.del": b"",
    }
    for name, data in kept.items():
        (tmp_path / name).write_bytes(data)
    for name in ("old.del.7", "new.del.8"):
        (tmp_path / name).touch()
    os.utime(tmp_path / "old.del.7", (1, 1))
    async with running(lambda: runtime.deletions.run(runtime.plugin.delete)):
        await settle()
    assert len(runtime.pods()) == 1
    assert names(tmp_path) == {*(f"{name}.damaged" for name in kept), "new.del.8"}


@in_fake_time
async def test_restarted_agent_does_not_restore_pod_queued_for_deletion(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD", "one")
    (tmp_path / "1.del").write_bytes(message("DEL", "one"))
    runtime.node.kernel.journal.clear()
    runtime.node.start()
    runtime.deletions.mark_disconnecting(runtime.node.endpoints)
    await runtime.node.restore()
    assert "enter one" not in runtime.node.kernel.journal
    assert runtime.node.is_clean()
