"""Terminal output: wraps text, colours verdicts, and escapes control characters.

Names and messages from other machines may contain control characters (as in kubectl's
CVE-2021-25743). These are escaped first, and colours are then added word by word.
"""

import io
import os
import re
import sys
import textwrap
from typing import Final, TextIO

_CONTROL_ESCAPES: Final = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160)) if chr(code) not in "\n\t"}
# These characters reorder a line on the screen (CVE-2021-42574).
_CONTROL_ESCAPES.update({code: f"\\u{code:04x}" for code in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))})
_COLOURS: Final = {
    **dict.fromkeys(("OK", "ALLOWED", "FORWARDED"), "32"),
    **dict.fromkeys(("WARNING", "warning", "AUDIT"), "33"),
    **dict.fromkeys(("ERROR", "DEGRADED", "UNREACHABLE", "DENIED", "DROPPED", "FAILED", "BROKEN"), "31"),
}
_VERDICT: Final = re.compile(rf"(?<!\S)({'|'.join(_COLOURS)})(?![^\s:,])")
_BOLD: Final = "1"
_ARGUMENT_RE: Final = re.compile(r"(?:-\S+ (?!-))?(?:'[^']*'|\S)+")
"""An argument of a command line. An option and its value count as one."""
MIN_WIDTH: Final = 40


class Terminal(io.TextIOWrapper):
    """A terminal's text stream, which escapes control characters."""

    def write(self, text: str) -> int:
        """Write text, with its control characters escaped."""
        return super().write(text.translate(_CONTROL_ESCAPES))

    def write_styled(self, text: str, *, bold: bool) -> None:
        """Write a line in bold, or with its verdicts in their colours."""
        plain = text.translate(_CONTROL_ESCAPES)
        painted = _style(_BOLD, plain) if bold else _VERDICT.sub(lambda word: _style(_COLOURS[word[0]], word[0]), plain)
        super().write(painted + "\n")


def _style(code: str, text: str) -> str:
    return f"\x1b[{code}m{text}\x1b[0m"


def escape_terminal_output() -> None:
    """Make stdout and stderr escape control characters if they are terminals."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:  # closed by the caller
            setattr(sys, name, io.StringIO())
        elif stream.isatty():
            setattr(sys, name, Terminal(stream.buffer, stream.encoding, stream.errors, line_buffering=True))


def width_of(stream: TextIO) -> int | None:
    """Return a terminal's width in columns, or None if the stream is not a terminal."""
    return max(os.get_terminal_size(stream.fileno()).columns or 80, MIN_WIDTH) if stream.isatty() else None


def show(text: str, stream: TextIO, *, bold: bool = False) -> None:
    """Print text without wrapping it. A terminal gets colours, unless ``$NO_COLOR`` is set."""
    if isinstance(stream, Terminal) and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb":
        stream.write_styled(text, bold=bold)
    else:
        print(text, file=stream, flush=True)


def clear_screen(stream: TextIO) -> bool:
    """Clear the screen. Return False if the stream is not a terminal that supports it."""
    if not isinstance(stream, Terminal) or os.environ.get("TERM") == "dumb":
        return False
    stream.buffer.write(b"\x1b[H\x1b[J")
    return True


def wrap_text(text: str, width: int | None) -> str:
    """Wrap and indent long lines. ``cilia`` commands get backslashes, so that they can be
    pasted.
    """
    if width is None:
        return text
    return "\n".join(line if len(line) <= width else _wrap_line(line, width) for line in text.split("\n"))


def _wrap_line(line: str, width: int) -> str:
    margin = " " * (len(line) - len(line.lstrip()))
    if not line.lstrip().startswith("cilia "):
        return textwrap.fill(
            line, width, subsequent_indent=f"{margin}    ", break_on_hyphens=False, break_long_words=False
        )
    lines = [margin]
    for word in _ARGUMENT_RE.findall(line):
        if len(f"{lines[-1]}{word} \\") > width:
            lines.append(f"{margin}    ")
        lines[-1] += f"{word} "
    return "\\\n".join(lines).rstrip()
