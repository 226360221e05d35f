"""YAML for kubectl and Helm."""

import pytest

from cilia.client.data import dump_yaml


@pytest.mark.parametrize("text", ["y", "N", "08", "0o17", "1234e56", "-.5", "true"])
def test_yaml_writer_quotes_strings_that_go_parsers_read_as_another_type(text: str) -> None:
    assert dump_yaml({"version": text}) == f"version: '{text}'\n"


def test_yaml_writer_does_not_quote_numbers_or_unambiguous_strings() -> None:
    assert dump_yaml([8, 0.5, "10.0.0.1", "web", "🙂"]) == "- 8\n- 0.5\n- 10.0.0.1\n- web\n- 🙂\n"
