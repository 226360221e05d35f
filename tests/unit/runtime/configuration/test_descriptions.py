"""``--help`` shows each setting's description, unit, choices and default."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated, Literal

import pytest
from msgspec import Meta, Struct

from cilia.runtime.configuration.config import load
from cilia.runtime.configuration.descriptions import describe_field, describe_value


class Mode(StrEnum):
    FAST = "fast"
    """Skip the checks."""
    SAFE = "safe"


class Base(Struct, frozen=True):
    """A section."""

    bare: int = 0
    mode: Mode = Mode.SAFE
    """Applies to 100% of
    ``items``.
    """


class Config(Base, frozen=True):
    mode: Mode = Mode.FAST
    first: Base = Base()
    second: Base = Base()
    """Another section."""


def test_settings_help_shows_inherited_descriptions_choices_and_sections(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        load(Config, ["-h"], {})
    text = " ".join(capsys.readouterr().out.split())
    assert "--mode {fast,safe} Applies to 100% of `items`. `fast`: Skip the checks. (CILIA_MODE; default: fast)" in text
    assert "[first] A section." in text
    assert "[second] Another section." in text


def test_setting_without_docstring_does_not_get_help_text_of_adjacent_setting() -> None:
    assert describe_field(Base, "bare") == ""


def test_normal_startup_does_not_load_help_text_of_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "cilia.runtime.configuration.descriptions._read_docstrings", lambda _: pytest.fail("a source file was read")
    )
    assert load(Config, ["--mode", "safe"], {}).mode is Mode.SAFE


@pytest.mark.parametrize(
    ("name", "kind", "shown"),
    [
        ("wait_seconds", float, "SECONDS"),
        ("hours", Annotated[float, Meta(gt=0)], "HOURS"),
        ("most_bytes_per_second", int, "BYTES/SECOND"),
        ("reserved_ports", tuple[int, ...], "PORT,..."),
        ("exports", int, "NUMBER"),
        ("tls", Path | None, "PATH"),
        ("is_reply", bool | None, "{true,false}"),
        ("format", Literal["text", "json"], "{text,json}"),
        ("modes", tuple[Mode, ...], "{fast,safe},..."),
    ],
)
def test_settings_help_derives_unit_from_name_and_choices_from_type(name: str, kind: object, shown: str) -> None:
    assert describe_value(name, kind) == shown
