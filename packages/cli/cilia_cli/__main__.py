"""Starts the command line from this package's private copy of the library.

The copy is private so that this package never overwrites or removes modules of the full package.
It comes last on the import path, so the full package runs if both are installed.
"""

import sys
from pathlib import Path


def main() -> int:
    """Run one command and return its exit code."""
    sys.path.append(str(Path(__file__).with_name("library")))
    from cilia.cli.commands import cli

    return cli.main()


if __name__ == "__main__":
    sys.exit(main())
