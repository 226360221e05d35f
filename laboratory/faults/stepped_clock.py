"""Makes the wall clock of one process jump, by preloading a small library (LD_PRELOAD)."""

import subprocess
import time
from pathlib import Path
from typing import Final

SOURCE: Final = Path(__file__).with_suffix(".c")


def stepped_clock(directory: Path, *, step_seconds: int, after_seconds: int) -> tuple[str, ...]:
    """Return a command prefix that steps the program's clock after ``after_seconds``.

    Args:
        directory: Where to build the library.
    """
    library = directory / "stepped_clock.so"
    if not library.exists():
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True)
    at = int(time.time()) + after_seconds
    return "env", f"LD_PRELOAD={library}", f"CLOCK_STEP={step_seconds}", f"CLOCK_STEP_AT={at}"
