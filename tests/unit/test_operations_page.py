"""The metrics and commands that docs/operations/running.md names exist."""

import re

import pytest

from cilia.cli.commands.cli import build_parser
from tools.tree import ROOT

PAGE = (ROOT / "docs/operations/running.md").read_text()
METRICS = (ROOT / "docs" / "reference" / "metrics.md").read_text()


def test_documented_alerts_use_existing_metrics() -> None:
    named = set(re.findall(r"`[^`]*?\b(cilia_[a-z_]+)[^`]*`", PAGE))
    assert named
    assert {name for name in named if f"`{name}`" not in METRICS} == set()


def test_documented_commands_exist() -> None:
    known = build_parser().format_help()
    for noun, verb in re.findall(r"`cilia ([a-z]+) ?([a-z]*)", PAGE):
        assert f"    {noun} " in known, noun
        if verb:
            with pytest.raises(SystemExit) as ended:
                build_parser([noun]).parse_args([noun, verb, "--help"])
            assert ended.value.code == 0, f"{noun} {verb}"
