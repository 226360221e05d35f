"""Records the CLI's output against a real cluster, in terminals of 80 and 200 columns.

``python -m tools.screens`` writes docs/screens, and ``--check`` compares with it. No line may be
wider than its terminal. Only words are compared, because numbers and line breaks vary between runs.
"""

import argparse
import re
import sys
import tempfile
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from typing import Final

from cilia.cli.commands.screen.terminal import wrap_text
from cilia.cli.localcluster.cluster import remove
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.terminal import run_in_pty, shell_environment
from tools.tree import ROOT

SCRIPT: Final = Path(__file__).with_suffix(".sh")
PAGES: Final = ROOT / "docs" / "screens"
CLUSTER: Final = "screens"
WIDTHS: Final = (80, 200)
_PROGRESS: Final = re.compile(
    r"^(waiting\b.*(\n    .*)*|(connecting|stopping|restarting|testing|checking|reading|evaluating)\b.*)\n", re.M
)
"""Progress lines, which are removed because a busy machine prints more of them."""
_RANDOM: Final = re.compile(r"cilia-test-\w+|\S*\d\S*")


def take_screens(columns: int) -> dict[str, str]:
    """Play the script; return the pages by their files' names."""
    pages, name = dict[str, str](), ""
    environment = shell_environment(CILIA_CLUSTER=CLUSTER, NO_COLOR="1", TZ="UTC", LOGNAME="ann")
    with tempfile.TemporaryDirectory() as room:
        Path(room, "examples").symlink_to(ROOT / "examples")
        try:
            for line in SCRIPT.read_text().splitlines():
                if line.startswith("## "):
                    name = f"{line[3:]}-{columns}.txt"
                    pages[name] = ""
                    print(name, file=sys.stderr)
                elif line and not line.startswith("#"):
                    pages[name] += _screen(line, columns, *run_in_pty(line, columns, environment, Path(room)))
        finally:
            for cluster in (f"{CLUSTER}-west", CLUSTER):
                remove(Layout(cluster))
    return {name: text.rstrip() + "\n" for name, text in pages.items()}


def _screen(line: str, columns: int, code: int, shown: str) -> str:
    if line.startswith(" ") and not code:
        return ""
    return f"$ {wrap_text(line, columns - 2)}\n{_PROGRESS.sub('', shown)}" + (
        f"[exit code {code}]\n\n" if code else "\n"
    )


def faults(kept: str, taken: str, columns: int) -> Iterator[str]:
    """Describe the lines of a new recording that are too wide or differ from the committed one."""
    yield from (f"too wide: {line}" for line in taken.splitlines() if len(line) > columns)
    for old, new in zip_longest(kept.split("\n$ "), taken.split("\n$ "), fillvalue=""):
        if different := _words(old) ^ _words(new):
            yield f"other words ({', '.join(sorted(different))}) in\n$ {new}"


def _words(screen: str) -> set[str]:
    return {*re.findall(r"[A-Za-z]+", _RANDOM.sub("", screen)), *re.findall(r"exit code \d+", screen)}


def main() -> int:
    """Write the pages, or compare them."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--check", action="store_true", help="exit 1 if the output differs from docs/screens")
    checks, found = parser.parse_args().check, list[str]()
    for columns in WIDTHS:
        for name, text in take_screens(columns).items():
            if not checks:
                (PAGES / name).write_text(text)
            found += (f"{name}: {fault}" for fault in faults((PAGES / name).read_text(), text, columns))
    print("\n".join(found) or "the screens are as in docs/screens")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
