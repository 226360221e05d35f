"""Lines of comments and docstrings that are too wide."""

from tests.unit.tools.figures.trees import c, python
from tools.figures.passages import passages
from tools.figures.prose import COLUMNS, wide_lines
from tools.tree import Source


def wide(source: Source) -> list[int]:
    return list(wide_lines(source, passages(source)))


LONG = "x" * (COLUMNS - 3)


def test_comment_over_column_limit_is_reported() -> None:
    assert wide(python(f"# {LONG}x\n")) == []
    assert wide(python(f"# {LONG}xx\n")) == [1]


def test_each_overlong_docstring_line_is_reported() -> None:
    assert wide(python(f'"""Short.\n\n{LONG}xxxx\n{LONG}\n{LONG}yyyy\n"""\n')) == [3, 5]


def test_trailing_comment_is_exempt_from_width_limit() -> None:
    assert wide(python(f"call()  # {LONG}\n")) == []
    assert wide(c(f"int a; /* {LONG} */\n")) == []


def test_comment_width_check_counts_tab_in_c_as_eight_columns() -> None:
    text = "y" * (COLUMNS - 8 - 6)
    assert wide(Source("bpf/a.c", f"\t/* {text} */\n")) == []
    assert wide(Source("bpf/a.c", f"\t/* {text}y */\n")) == [1]


def test_each_overlong_c_comment_line_is_reported() -> None:
    assert wide(c(f"/* short\n * {LONG}x\n */\n")) == [2]


def test_url_is_exempt_from_comment_width_limit() -> None:
    assert wide(python(f"# https://example.org/{LONG}\n")) == []
