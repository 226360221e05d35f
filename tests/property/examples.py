"""Sets how many examples the property tests generate.

By default they draw a quarter of their examples. The suite ``properties`` draws all, and
``CILIA_EXAMPLES=10 .venv/bin/python -m pytest tests/property`` draws ten times as many.
"""

import os


def examples(count: int) -> int:
    """Return how many examples to draw in a test whose full number is ``count``."""
    return max(1, round(count * float(os.environ.get("CILIA_EXAMPLES", "0.25"))))
