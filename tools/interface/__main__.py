"""Checks that no command, setting or other interface of the latest release is removed or retyped.

``python -m tools.interface`` lists the faults. ``--record`` makes this tree the latest release.
"""

import argparse
import os
import sys
import tomllib
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from tools.interface import Inventory
from tools.interface.comparison import find_removals
from tools.interface.inventory import collect, format_inventory, parse_inventory
from tools.interface.python import list_public_names
from tools.interface.type_changes import find_type_changes
from tools.tree import ROOT

RELEASE: Final = Path(__file__).resolve().with_name("release.txt")
ACCEPTED: Final = RELEASE.with_name("accepted.toml")


def read_accepted() -> list[str]:
    """Return the patterns of accepted faults."""
    breaks = tomllib.loads(ACCEPTED.read_text()).get("break", ())
    return [f"{how}: {pattern}" for each in breaks for how in ("removed", "changed") for pattern in each.get(how, ())]


def collect_today(released: Inventory) -> Inventory:
    """Return today's inventory, with the Python names that the release offered."""
    modules = (item for item in released.items() if item[0].startswith("python "))
    return collect({f"{owner.removeprefix('python ')}:{name}" for owner, names in modules for name in names})


def find_faults(released: Inventory, today: Inventory, accepted: Sequence[str]) -> Iterator[str]:
    """Yield the removals and type changes that no pattern accepts, and the unused patterns."""
    unused = dict.fromkeys(accepted)
    faults = [f"removed: {each}" for each in find_removals(released, today)]
    faults += [f"changed: {each}" for each in find_type_changes(released, today)]
    for fault in faults:
        matching = [pattern for pattern in accepted if fnmatchcase(fault, pattern.replace("[", "[[]"))]
        for pattern in matching:
            unused.pop(pattern, None)
        if not matching:
            yield fault
    yield from (f"{ACCEPTED.name} lists {pattern!r}, which matches nothing" for pattern in unused)


def main() -> int:
    """Run the check, or record a release. Return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tools.interface", description=__doc__)
    parser.add_argument("--record", action="store_true", help=f"write this tree's inventory to {RELEASE.name}")
    options = parser.parse_args()
    os.chdir(ROOT)
    if options.record:
        RELEASE.write_text(format_inventory(collect(list_public_names())))
        return 0
    released = parse_inventory(RELEASE.read_text())
    faults = [f"interface: {fault}" for fault in find_faults(released, collect_today(released), read_accepted())]
    print(*faults, sep="\n", end="\n" if faults else "")
    return int(bool(faults))


if __name__ == "__main__":
    sys.exit(main())
