"""Tests that the integration page agrees with the examples that the Compose suite runs."""

from typing import get_args

from cilia.contracts.catalog import all_calls
from cilia.contracts.watches import Watch
from tools.tree import ROOT

PAGE = (ROOT / "docs/reference/integration.md").read_text()
EXAMPLES = ROOT / "examples/clients"


def test_client_examples_are_short_and_printed_unchanged():
    assert max(path.read_text().count("\n") for glob in ("*.py", "*.mjs") for path in EXAMPLES.glob(glob)) < 40
    for name in ("bus", "inventory", "drops"):
        assert (EXAMPLES / f"{name}.mjs").read_text() in PAGE


def test_integration_page_lists_the_fields_of_every_watch():
    for call in (each for each in all_calls() if each.request is Watch):
        (row,) = (line for line in PAGE.splitlines() if line.startswith(f"| `{call.component}.{call.name}` |"))
        assert row.endswith(f"| `{'`, `'.join(get_args(call.reply)[0].__struct_fields__[1:])}` |")
