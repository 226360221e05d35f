"""Runs host tools such as ``nft`` for the preflight checks, and tolerates missing tools."""

import os
import shutil
import subprocess
from typing import Final

TIMEOUT_SECONDS: Final = 20


def output_of(program: str, *arguments: str) -> str | None:
    """Return a program's output; None if it is not installed.

    Raises:
        OSError: It failed or did not finish.
    """
    path = shutil.which(program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if path is None:
        return None
    command = [path, *arguments]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(f"{program} did not finish within {TIMEOUT_SECONDS} s") from error
    if done.returncode:
        raise OSError(f"{program} failed: {done.stderr.strip()}")
    return done.stdout
