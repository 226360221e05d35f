"""Validates the JSON that commands print in tests against the CLI's schema."""

import json
from collections.abc import Sequence
from itertools import pairwise

from jsonschema import Draft202012Validator

from cilia.cli.commands.grammar import reorder_arguments
from tools.schema import PATH

SCHEMA = json.loads(PATH.read_text())


def check_result(words: Sequence[str], printed: str) -> None:
    """Assert that what a command line has printed is as docs/cli.schema.json says."""
    if ("-o", "json") not in pairwise(words) or not printed:
        return
    noun, verb, *rest = reorder_arguments(words).words
    verb = rest[0] if noun == "at" else verb
    name = f"cilia.{noun}" if f"cilia.{noun}" in SCHEMA["$defs"] else f"cilia.{noun}.{verb}"
    validator = Draft202012Validator({**SCHEMA, "$ref": f"#/$defs/{name}"})
    for text in printed.splitlines() if printed.startswith('{"') else [printed]:
        validator.validate(json.loads(text))
