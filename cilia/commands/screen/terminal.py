"""Terminals, which obey control characters: names and messages of other machines may have some
(CVE-2021-25743 was the same in kubectl).
"""

import io
import sys
from typing import Final

_SPELLED: Final = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160)) if chr(code) not in "\n\t"}


class Terminal(io.TextIOWrapper):
    """Text stream of a terminal that spells control characters out."""

    def write(self, text: str) -> int:
        """Write a text."""
        return super().write(text.translate(_SPELLED))


def guard_terminals() -> None:
    """Have nothing that is printed control a terminal."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream.isatty():
            setattr(sys, name, Terminal(stream.buffer, stream.encoding, stream.errors, line_buffering=True))
