"""Checks the length of functions, the width of C comments, import cycles and code walkthroughs.

``python -m tools.source_checks`` prints the violations, and exits 1 if there are any.
"""

import ast
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from typing import Final

from tools.tree import ROOT, Source, parse, read_tree

MAX_FUNCTION_LINES: Final = 60
"""Lines of the longest function: one screen."""
MAX_COMMENT_COLUMNS: Final = 100
"""The width that ruff allows for prose in Python."""
LAYERED: Final = ("cilia", "services", "laboratory")
"""Packages that must have no import cycle."""
WALKS_PAGE: Final = "CONTRIBUTING.md"
_C_NAME: Final = re.compile(r"(\w+)\(")
_ROW: Final = re.compile(r"\| (\d+) \| (.+?) \|")
_PATH: Final = re.compile(r"`([\w./]+/[\w.]+\.(?:py|c|h))`")


@dataclass(frozen=True, slots=True)
class Function:
    """One function of Python or C, nested ones and methods too."""

    path: str
    name: str
    line: int
    lines: int
    """Lines from its first word to its end, the docstring included and decorators not."""


def functions(source: Source) -> Iterator[Function]:
    """Yield the functions of a file."""
    if source.is_python:
        for node in ast.walk(parse(source)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                yield Function(source.path, node.name, node.lineno, (node.end_lineno or node.lineno) - node.lineno + 1)
    elif source.is_c:
        yield from _c_functions(source)


def _c_functions(source: Source) -> Iterator[Function]:
    """Yield the functions of a C file.

    In kernel style, only the braces of a function are alone in the first column.
    """
    opened = first = 0
    name = ""
    for number, line in enumerate(source.lines, 1):
        if line == "{":
            opened = number
        elif line == "}" and opened:
            yield Function(source.path, name, first, number - first + 1)
            opened = first = 0
        elif not opened and line and not line[0].isspace() and (found := _C_NAME.search(line)):
            first, name = number, _last_name(line, found[1])


def _last_name(line: str, default: str) -> str:
    """Return the name before the parenthesis of the parameters, which attributes precede."""
    names = [name for name in _C_NAME.findall(line) if not name.startswith("__attribute")]
    return str(names[0]) if names else default


def wide_comments(source: Source) -> Iterator[int]:
    """Yield the numbers of a C file's comment lines that are too wide and hold no link."""
    for number, line in enumerate(source.lines if source.is_c else (), 1):
        is_comment = line.lstrip().startswith(("/*", "* ", "//"))
        if is_comment and len(line.expandtabs()) > MAX_COMMENT_COLUMNS and "://" not in line:
            yield number


def imports(sources: Iterable[Source]) -> dict[str, set[str]]:
    """Map each module of the layered packages to those that it imports, also inside functions."""
    modules = {
        each.path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): each
        for each in sources
        if each.is_python and each.path.startswith(LAYERED)
    }
    return {name: _imported(parse(source), modules.keys()) - {name} for name, source in modules.items()}


def _imported(tree: ast.Module, modules: Set[str]) -> set[str]:
    """Return the modules that a file imports. ``from package import module`` omits the package."""
    found: set[str] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            full = {f"{node.module}.{alias.name}" for alias in node.names}
            found |= full | ({node.module} if full - modules else set())
    return found & modules


def find_cycle(graph: Mapping[str, Set[str]]) -> list[str]:
    """Return the sorted modules of one import cycle; empty if there is none."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return sorted(set(error.args[1]))
    return []


def wrong_steps(page: str, paths: Set[str]) -> Iterator[tuple[int, str]]:
    """Yield a line number and a message for each error in a page's walkthroughs.

    A walkthrough is a section with a numbered table of the source files that handle a packet or
    request. Every file that it names must exist, no file may be in two steps, and the steps must be
    numbered in order.
    """
    sections: list[list[tuple[int, str]]] = [[]]
    for number, line in enumerate(page.splitlines(), 1):
        if line.startswith(("## ", "### ")):
            sections.append([])
        elif _PATH.search(line):
            sections[-1].append((number, line))
    for lines in sections:
        rows = [(number, row) for number, line in lines if (row := _ROW.match(line))]
        if not rows:
            continue
        for number, line in lines:
            yield from ((number, f"there is no {path}") for path in _PATH.findall(line) if path not in paths)
        passed: set[str] = set()
        for step, (number, row) in enumerate(rows, 1):
            if int(row[1]) != step:
                yield number, f"step {row[1]} should be {step}"
            files = _PATH.findall(row[2])
            yield from ((number, f"{path} is passed twice") for path in files if path in passed)
            passed.update(files)


def violations(sources: Sequence[Source], walks_page: str = "") -> Iterator[str]:
    """Yield a message for each violation, with its location if it has one."""
    for source in sources:
        for each in functions(source):
            if each.lines > MAX_FUNCTION_LINES:
                yield f"{each.path}:{each.line}: {each.name} has {each.lines} lines, more than {MAX_FUNCTION_LINES}"
        for number in wide_comments(source):
            yield f"{source.path}:{number}: comment beyond column {MAX_COMMENT_COLUMNS}"
    if cycle := find_cycle(imports(sources)):
        yield f"modules import each other: {', '.join(cycle)}"
    for number, message in wrong_steps(walks_page, {each.path for each in sources}):
        yield f"{WALKS_PAGE}:{number}: {message}"


def main() -> int:
    found = [*violations(read_tree(ROOT), (ROOT / WALKS_PAGE).read_text())]
    for message in found:
        print(message)
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
