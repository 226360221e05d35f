"""Reads and follows the log files of a local cluster's processes, like ``tail -f``."""

import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Final

POLL_SECONDS: Final = 0.2


def read_logs(logs: Mapping[str, Path], *, tail: int | None, follow: bool) -> Iterator[tuple[str, str]]:
    """Yield (name, line) for the last ``tail`` lines of each log, and with ``follow`` new lines."""
    with ExitStack() as stack:
        opened = {name: stack.enter_context(path.open("rb")) for name, path in logs.items()}
        for name, log in opened.items():
            yield from ((name, line) for line in deque(_complete_lines(log), tail))
        while follow:
            time.sleep(POLL_SECONDS)
            yield from ((name, line) for name, log in opened.items() for line in _complete_lines(log))


def _complete_lines(log: BinaryIO) -> Iterator[str]:
    while (line := log.readline()).endswith(b"\n"):
        yield line[:-1].decode(errors="replace")
    log.seek(log.tell() - len(line))
