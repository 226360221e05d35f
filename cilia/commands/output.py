"""Prints results on stdout in the format that ``-o`` selects, and notes and warnings on stderr."""

import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from typing import Any, Final, NamedTuple

import msgspec

from cilia.commands.screen.data import as_data, dump_yaml
from cilia.commands.screen.tables import lay_out
from cilia.commands.screen.terminal import fold, show, width_of

PATIENCE_SECONDS: Final = 1.0
"""Time after which a waiting command prints what it is waiting for."""
NAMED: Final = 3
"""Number of names that a list shows. Further names are only counted."""
_is_announced = ContextVar("is_announced", default=False)


class Output(NamedTuple):
    """The output format that ``-o`` selects. ``template`` is set for ``jsonpath``."""

    form: str = "table"
    template: Callable[[Any], str] | None = None

    @property
    def is_data(self) -> bool:
        """Whether the format is machine-readable."""
        return self.form in ("json", "yaml", "jsonpath")

    def data(self, value: Any) -> None:
        """Print a result in the machine-readable format."""
        if self.template is not None:
            print(self.template(as_data(value)), end="")
        elif self.form == "yaml":
            print(dump_yaml(as_data(value)), end="")
        else:
            print(msgspec.json.format(msgspec.json.encode(as_data(value)), indent=2).decode())

    def item(self, value: Any) -> None:
        """Print one item of a stream in the machine-readable format: a line, or a YAML document."""
        if self.template is not None:
            print(self.template(as_data(value)).removesuffix("\n"), flush=True)
        elif self.form == "yaml":
            print(f"---\n{dump_yaml(as_data(value))}", end="", flush=True)
        else:
            print(msgspec.json.encode(as_data(value)).decode(), flush=True)

    def table(
        self, columns: Sequence[str], rows: Sequence[Sequence[object]], *, empty: str, extra: Sequence[str] = ()
    ) -> None:
        """Print a table. The first cell of each row is its name, which ``-o name`` prints.

        Args:
            empty: Note to print if there are no rows.
            extra: Columns to show only if the terminal is wide enough, most important first.
        """
        if not rows:
            note(empty)
        elif self.form == "name":
            print("\n".join(dict.fromkeys(str(row[0]) for row in rows)))
        else:
            heading, *lines = lay_out(columns, rows, None if self.form == "wide" else width_of(sys.stdout), extra)
            show(heading, sys.stdout, bold=True)
            show("\n".join(lines), sys.stdout)


def say(text: str = "") -> None:
    """Print human-readable output on stdout."""
    show(fold(text, width_of(sys.stdout)), sys.stdout)


def note(text: str) -> None:
    """Print a note on stderr."""
    show(fold(text, width_of(sys.stderr)), sys.stderr)


def warn(text: str) -> None:
    """Print a warning on stderr."""
    note(f"warning: {text}")


def disable_slow_notes() -> None:
    """Turn :func:`note_if_slow` off in this task and its children: in a server it is noise."""
    _is_announced.set(True)


@contextmanager
def note_if_slow(text: str) -> Iterator[None]:
    """Print a note if the block takes longer than a second. Only the outermost such block
    prints.
    """
    if _is_announced.get():
        yield
        return
    token, timer = _is_announced.set(True), threading.Timer(PATIENCE_SECONDS, note, (text,))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        _is_announced.reset(token)


def join_addresses(*addresses: str) -> str:
    """Join the non-empty addresses with commas."""
    return ",".join(filter(None, addresses))


def name_some(names: Iterable[str]) -> str:
    """Return the first few names, and the number of the others."""
    listed = [*names]
    return ", ".join(listed[:NAMED]) + (f" and {len(listed) - NAMED} more" if len(listed) > NAMED else "")


def count(number: int, thing: str) -> str:
    """Return a number of things, such as ``1 node`` or ``2 policies``."""
    plural = f"{thing[:-1]}ies" if thing.endswith("y") else f"{thing}s"
    return f"{number:,} {thing if number == 1 else plural}"


def format_time(unix_ns: int) -> str:
    """Format a time as local date and time, or as ``-`` if it is 0."""
    return datetime.fromtimestamp(unix_ns / 1e9).strftime("%Y-%m-%d %H:%M:%S") if unix_ns else "-"


def format_age(seconds: float) -> str:
    """Format a duration as kubectl does: ``90s``, ``23m``, ``2h5m``, ``3d``."""
    minutes = int(max(seconds, 0)) // 60
    hours = minutes // 60
    if minutes < 2:
        return f"{int(max(seconds, 0))}s"
    if hours < 2:
        return f"{minutes}m"
    if hours < 8 and minutes % 60:
        return f"{hours}h{minutes % 60}m"
    return f"{hours}h" if hours < 48 else f"{hours // 24}d"


def format_bytes(size: int) -> str:
    """Return a size in MB or GB."""
    return f"{size / 1e9:.1f} GB" if size >= 1e9 else f"{size / 1e6:.1f} MB"


def format_volume(size: float) -> str:
    """Format a byte count with three significant digits: ``74 B``, ``1.25 MB``."""
    units = ["B", "kB", "MB", "GB", "TB"]
    while size >= 999.5 and units[1:]:
        size, units = size / 1000, units[1:]
    return f"{size:.3g} {units[0]}"
