"""Locates the example manifests: a wheel has them inside the package, a checkout beside it."""

from pathlib import Path
from typing import Final

_PACKAGE: Final = Path(__file__).parents[1]
EXAMPLES: Final = _PACKAGE / "examples" if (_PACKAGE / "examples").is_dir() else _PACKAGE.parent / "examples"
