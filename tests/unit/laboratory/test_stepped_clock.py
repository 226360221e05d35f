"""Tests the helper that steps one process's wall clock without affecting other processes."""

import subprocess
import sys
import time
from pathlib import Path

from laboratory.faults.stepped_clock import stepped_clock

PROGRAM = """
import time
from datetime import datetime
before, steady = time.time(), time.monotonic()
while abs(time.time() - before) < 1000:
    time.sleep(0.01)
print(round((time.time() - before) / 3600), round((datetime.now().timestamp() - before) / 3600), end=" ")
print(round((time.monotonic() - steady) / 3600))
"""


def test_wall_clock_step_does_not_affect_monotonic_clock(tmp_path: Path) -> None:
    for hours in (1, -1):
        command = (*stepped_clock(tmp_path, step_seconds=hours * 3600, after_seconds=2), sys.executable, "-c", PROGRAM)
        before = time.time()
        run = subprocess.run(command, capture_output=True, text=True, check=True)
        assert run.stdout == f"{hours} {hours} 0\n"
        assert time.time() - before < 1000
