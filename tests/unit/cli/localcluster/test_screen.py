"""Styles and columns of what the demo prints."""

import sys

import pytest

from cilia.cli.localcluster.demo.screen import Style, align, styled


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make stdout a terminal."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.delenv("NO_COLOR", raising=False)


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize(("style", "code"), [(Style.RED, "31"), (Style.TITLE, "1;36")])
def test_styled_text_ends_with_ansi_reset(style: Style, code: str) -> None:
    assert styled(style, "lost") == f"\x1b[{code}mlost\x1b[0m"


@pytest.mark.usefixtures("terminal")
def test_no_color_setting_disables_ansi_styles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    assert styled(Style.RED, "lost") == "lost"


def test_non_terminal_output_is_unstyled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: False)
    assert styled(Style.RED, "lost") == "lost"


@pytest.mark.usefixtures("terminal")
def test_column_alignment_ignores_ansi_codes() -> None:
    rows = [("a", styled(Style.RED, "dropped"), "x"), ("longer", styled(Style.GREEN, "200 OK"), "y")]
    assert align(rows) == "a       \x1b[31mdropped\x1b[0m  x\nlonger  \x1b[32m200 OK\x1b[0m   y"


def test_column_alignment_handles_short_rows_and_empty_tables() -> None:
    assert align([("a", "b"), ("longer",)]) == "a       b\nlonger"
    assert align([("a", "")]) == "a"
    assert align([]) == ""
