"""Prints results on stdout in the format that ``-o`` selects, and notes and warnings on stderr."""

import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

import msgspec

from cilia.cli.commands.screen.tables import lay_out
from cilia.cli.commands.screen.terminal import show, width_of, wrap_text
from cilia.client.data import as_data, dump_yaml

Row = Sequence[object]

SLOW_SECONDS: Final = 1.0
"""Time after which a waiting command prints what it is waiting for."""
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

    def listing(
        self, value: Any, columns: Sequence[str], rows: Iterable[Row], *, empty: str, extra: Sequence[str] = ()
    ) -> None:
        """Print ``value`` if the format is machine-readable, and otherwise the :meth:`table`."""
        if self.is_data:
            self.data(value)
        else:
            self.table(columns, [*rows], empty=empty, extra=extra)

    def table(self, columns: Sequence[str], rows: Sequence[Row], *, empty: str, extra: Sequence[str] = ()) -> None:
        """Print a table. The first cell of each row is its name, which ``-o name`` prints.

        Args:
            empty: Note to print if there are no rows.
            extra: Columns to show only if the terminal is wide enough, most important first.
        """
        if not rows:
            inform(empty)
        elif self.form == "name":
            print("\n".join(dict.fromkeys(str(row[0]) for row in rows)))
        else:
            heading, *lines = lay_out(columns, rows, None if self.form == "wide" else width_of(sys.stdout), extra)
            show(heading, sys.stdout, bold=True)
            show("\n".join(lines), sys.stdout)


def say(text: str = "") -> None:
    """Print human-readable output on stdout."""
    show(wrap_text(text, width_of(sys.stdout)), sys.stdout)


def inform(text: str) -> None:
    """Print a note on stderr."""
    show(wrap_text(text, width_of(sys.stderr)), sys.stderr)


def warn(text: str) -> None:
    """Print a warning on stderr."""
    inform(f"warning: {text}")


def disable_slow_hints() -> None:
    """Turn :func:`hint_if_slow` off in this task and its children: in a server it is noise."""
    _is_announced.set(True)


@contextmanager
def hint_if_slow(text: str) -> Iterator[None]:
    """Print a note if the block takes longer than a second. Only the outermost such block
    prints.
    """
    if _is_announced.get():
        yield
        return
    token, timer = _is_announced.set(True), threading.Timer(SLOW_SECONDS, inform, (text,))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        _is_announced.reset(token)


class TerminalReporter:
    """Prints a session's progress on stderr. Implements :class:`cilia.client.reporter.Reporter`."""

    def waiting(self, text: str) -> AbstractContextManager[None]:
        """Print ``text`` if the block takes longer than a second."""
        return hint_if_slow(text)

    def listening(self) -> None:
        """Print that the live stream has started."""
        inform("listening; press Ctrl-C to stop")

    def inform(self, text: str) -> None:
        """Print a note."""
        inform(text)

    def warn(self, text: str) -> None:
        """Print a warning."""
        warn(text)
