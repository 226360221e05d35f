"""Generates the reference of input limits from the constants that enforce them.

limits.toml assigns the constants to sections. The first sentence of a constant's docstring is its
description, so write that sentence for users.
"""

import inspect
import re
import tomllib
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

from tools.reference.markdown import sentence, table

SECTIONS: Final = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
_INTRODUCTION: Final = """\
# Input limits

Cilia refuses input above these limits, with an error that names the field. The size limits do not
apply to a stored policy that already exceeds them: it stays enforced, and `cilia policy edit`, `audit`
and `promote` work on it.

Namespaces share the limits on policies, imported Secrets and the loadbalancer component's objects. A namespace
gets more only while it has less than eight times what is free, so the others still have room."""


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield _INTRODUCTION
    for title, section in SECTIONS.items():
        rows = map(_row, section["constants"])
        yield from (f"## {title}", table(("limit", "value", "constant"), rows), section.get("notes", ""))


def _row(constant: str) -> tuple[str, str, str]:
    module_name, _, name = constant.rpartition(".")
    module = import_module(module_name)
    found = re.search(rf'^{name}\b.*\n"""([^"]*?)\.[\s"]', inspect.getsource(module), re.MULTILINE)
    description = sentence(found[1].replace("``", "`")) if found else ""
    return description, f"{getattr(module, name):,}", f"`{constant}`"
