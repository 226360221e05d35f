"""The loop probe finds the function that blocks a program's event loop."""

import subprocess
import sys
from pathlib import Path

from bench.scale import loop_probe

PROGRAM = """
import asyncio, time, uvloop

async def culprit():
    end = time.thread_time() + 0.2
    while time.thread_time() < end:
        pass
    await asyncio.sleep(0.05)

uvloop.new_event_loop().run_until_complete(culprit())
"""


def test_event_loop_stall_is_recorded_with_cpu_time_and_stack(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = (sys.executable, "-m", loop_probe.__name__, "blocks", "python", "-m", "program")
    root = Path(loop_probe.__file__).parents[2]
    subprocess.run(command, cwd=tmp_path, env={"PYTHONPATH": str(root)}, check=True)
    longest = max(loop_probe.read_blocks(tmp_path / "blocks"), key=lambda each: each.cpu_ms)
    assert longest.cpu_ms >= 200
    assert longest.stack[0].endswith(" culprit")
