"""Under a rule that allows it, an application behaves as it does with no rule."""

import os

PAIRS = os.environ.get("DIFFERENTIAL_PAIRS", "")
"""A regular expression that selects pairs by name. The pairs without rules always run."""
TIMEOUT_SECONDS = float(os.environ.get("DIFFERENTIAL_TIMEOUT_SECONDS", "60"))
"""Only a failing test waits this long."""
