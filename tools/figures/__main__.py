"""Reports code metrics: file and function sizes, import layers, test-to-source ratio, duplication.

``python -m tools.figures`` prints them, and ``--base`` compares them with a revision or a
directory. ``--check`` prints only violated limits, and exits 1 if there are any. Paths after
``--check`` filter the violations, but the entire tree is still measured.
"""

import argparse
import sys
from collections.abc import Iterable, Sequence

from tools.figures.figures import measure
from tools.figures.limits import faults
from tools.figures.report import as_json, table
from tools.tree import ROOT, checked_out


def check(paths: Sequence[str]) -> int:
    """Print what breaks a limit, below ``paths`` if there are any; return the exit status."""
    found = narrowed(faults(measure(ROOT)), paths)
    for fault in found:
        print(f"figures: {fault}")
    return int(bool(found))


def narrowed(found: Iterable[str], paths: Sequence[str]) -> list[str]:
    """Return the faults that name one of ``paths``; all of them without paths."""
    return [fault for fault in found if not paths or any(path in fault for path in paths)]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tools.figures", description="Report the repository's code metrics."
    )
    parser.add_argument("--base", metavar="REVISION", help="compare with a git revision or a directory")
    parser.add_argument("--json", action="store_true", help="print all metrics as JSON, with file locations")
    parser.add_argument("--check", nargs="*", metavar="PATH", help="print violated limits; exit 1 if there are any")
    options = parser.parse_args()
    if options.check is not None:
        return check(options.check)
    now, base = measure(ROOT), None
    if options.base:
        with checked_out(options.base) as root:
            base = measure(root)
    print(as_json(now, base) if options.json else table(now, base), end="")
    return 0


if __name__ == "__main__":
    sys.exit(main())
