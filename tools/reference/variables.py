"""Generates the library's list of the environment variables that are settings of any program."""

import re
import textwrap
from typing import Final

from cilia.runtime.configuration.config import settings_of
from tools.reference.settings import find_components
from tools.tree import ROOT

FILE: Final = ROOT / "cilia/runtime/configuration/variables.py"
_LIST_RE: Final = re.compile(r'(?<=^_SETTINGS: Final = """\n)[^"]*', re.MULTILINE)
_WIDTH: Final = 120


def render() -> str:
    """Return the text of the module, with the current names in its list."""
    variables = {setting.variable for config in find_components().values() for setting in settings_of(config)}
    names = " ".join(sorted(variable.removeprefix("CILIA_") for variable in variables))
    return _LIST_RE.sub(textwrap.fill(names, _WIDTH) + "\n", FILE.read_text())
