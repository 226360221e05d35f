"""Tests terminal output: tables fit without losing data, wrapped commands can be pasted, and colour
works.
"""

import io
import shlex
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.cli.commands.screen.tables import lay_out
from cilia.cli.commands.screen.terminal import MIN_WIDTH, Terminal, wrap_text
from cilia.cli.localcluster.terminal import run_in_pty, shell_environment

CELLS = st.text("ab/, ", max_size=70)
WIDTHS = st.integers(MIN_WIDTH, 200)


@given(st.lists(st.tuples(CELLS, CELLS, CELLS), max_size=4), WIDTHS)
def test_cli_table_fits_any_terminal_width_without_losing_data(rows: list[tuple[str, str, str]], width: int) -> None:
    for row, shown in zip(rows, lay_out(("x", "y", "z"), rows, width)[1:], strict=True):
        assert max(map(len, shown.split("\n"))) <= width
        assert Counter("".join(shown.split())) == Counter("".join(row).replace(" ", ""))


@pytest.mark.parametrize(("width", "heading"), [(None, "A B C"), (94, "A B C"), (80, "A C"), (40, "A")])
def test_narrow_cli_table_drops_least_important_columns_first(width: int | None, heading: str) -> None:
    assert lay_out("abc", [["x" * 30] * 3], width, extra="cb")[0].split() == heading.split()


@given(st.lists(st.text("a- ;$", max_size=12), max_size=20), WIDTHS)
def test_line_wrapped_suggested_command_parses_identically_in_shell(words: list[str], width: int) -> None:
    folded = wrap_text(shlex.join(["cilia", *words]), width)
    assert shlex.split(folded.replace("\\\n", "")) == ["cilia", *words]


@pytest.mark.parametrize(
    ("shape", "is_coloured"),
    [("{}", True), ("NO_COLOR=1 {}", False), ("TERM=dumb {}", False), ("{} 2>&1 | cat", False)],
)
def test_colour_is_used_only_when_terminal_allows_it(shape: str, is_coloured: bool) -> None:
    line = shape.format("cilia policy validate -f <(echo kind: Pod)")
    _, shown = run_in_pty(line, 80, shell_environment())
    assert ("\x1b[33mwarning\x1b[0m: " if is_coloured else "warning: ") in shown
    assert ("\x1b" in shown) is is_coloured


def test_bidi_control_characters_are_escaped_on_terminal() -> None:
    terminal = Terminal(written := io.BytesIO(), "utf-8", write_through=True)
    terminal.write("Köln\u202e")
    assert written.getvalue().decode() == "Köln\\u202e"
