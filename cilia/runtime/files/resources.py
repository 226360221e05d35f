"""Locates the example manifests, both in an installed package and in a source checkout."""

from pathlib import Path
from typing import Final

_PACKAGE: Final = Path(__file__).parents[2]
EXAMPLES: Final = _PACKAGE / "examples" if (_PACKAGE / "examples").is_dir() else _PACKAGE.parent / "examples"
