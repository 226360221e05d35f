"""Reads and follows the log files of a local cluster's processes, like ``tail -f``."""

import re
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

POLL_SECONDS: Final = 0.2
_WRITER: Final = re.compile(r'(?:\S+Z \w+ |\{"time":"[^"]+","level":"\w+","service":")([\w-]+)')
"""Finds the component in a line of either format (:mod:`cilia.runtime.diagnostics.logs`)."""


class Log(NamedTuple):
    """A log file. With ``component``, the lines that name another component are left out."""

    path: Path
    component: str = ""


def read_logs(logs: Mapping[str, Log], *, tail: int | None, follow: bool) -> Iterator[tuple[str, str]]:
    """Yield (name, line) for the last ``tail`` lines of each log, and with ``follow`` new lines."""
    with ExitStack() as stack:
        opened = {name: stack.enter_context(log.path.open("rb")) for name, log in logs.items()}
        for name, log in opened.items():
            yield from ((name, line) for line in deque(_complete_lines(log, logs[name].component), tail))
        while follow:
            time.sleep(POLL_SECONDS)
            yield from (
                (name, line) for name, log in opened.items() for line in _complete_lines(log, logs[name].component)
            )


def _complete_lines(log: BinaryIO, component: str) -> Iterator[str]:
    while (line := log.readline()).endswith(b"\n"):
        text = line[:-1].decode(errors="replace")
        if not (component and (writer := _WRITER.match(text)) and writer[1] != component):
            yield text
    log.seek(log.tell() - len(line))
