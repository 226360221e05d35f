"""Lines of comments and docstrings that are too wide."""

from tests.unit.tools.figures.trees import c, python
from tools.figures.passages import passages
from tools.figures.prose import COLUMNS, wide_lines
from tools.tree import Source


def wide(source: Source) -> list[int]:
    return list(wide_lines(source, passages(source)))


LONG = "x" * (COLUMNS - 3)


def test_prose_may_fill_the_columns_and_no_more() -> None:
    assert wide(python(f"# {LONG}x\n")) == []
    assert wide(python(f"# {LONG}xx\n")) == [1]


def test_lines_of_docstrings_count_each() -> None:
    assert wide(python(f'"""Short.\n\n{LONG}xxxx\n{LONG}\n{LONG}yyyy\n"""\n')) == [3, 5]


def test_a_comment_behind_code_may_be_as_wide_as_code() -> None:
    assert wide(python(f"call()  # {LONG}\n")) == []
    assert wide(c(f"int a; /* {LONG} */\n")) == []


def test_tabs_of_c_are_eight_columns_wide() -> None:
    text = "y" * (COLUMNS - 8 - 6)
    assert wide(Source("bpf/a.c", f"\t/* {text} */\n")) == []
    assert wide(Source("bpf/a.c", f"\t/* {text}y */\n")) == [1]


def test_lines_inside_a_comment_of_c_count_each() -> None:
    assert wide(c(f"/* short\n * {LONG}x\n */\n")) == [2]


def test_a_link_may_be_as_long_as_it_is() -> None:
    assert wide(python(f"# https://example.org/{LONG}\n")) == []
