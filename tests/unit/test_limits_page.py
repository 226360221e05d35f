"""docs/limits.md agrees with the constants that enforce the limits."""

import re
from pathlib import Path
from pkgutil import resolve_name

ROOT = Path(__file__).parents[2]
ROWS = re.findall(r"^\| .* \| ([\d,]+) \| `([\w.]+)` \|$", (ROOT / "docs/limits.md").read_text(), re.MULTILINE)
LIMITS_OF_MESSAGES = {"cilia.policy.language.documents.MAX_ERRORS", "cilia.policy.language.warnings.MAX_WARNINGS"}


def test_each_limit_on_the_page_has_the_value_of_its_constant():
    assert {name: value for value, name in ROWS} == {name: f"{resolve_name(name):,}" for _, name in ROWS}


def test_each_limit_of_policies_and_services_is_on_the_page():
    paths = (*ROOT.glob("cilia/policy/language/*.py"), *ROOT.glob("cilia/balancing/**/*.py"))
    constants = {
        ".".join((*path.relative_to(ROOT).with_suffix("").parts, name))
        for path in paths
        for name in re.findall(r"^MAX_\w+", path.read_text(), re.MULTILINE)
    }
    assert constants - {name for _, name in ROWS} == LIMITS_OF_MESSAGES
