"""Matches files with the path patterns of paths.toml."""

import re
from collections.abc import Iterable, Sequence
from fnmatch import translate
from functools import cache
from typing import Final

_CODE: Final = "(?:cilia|services|bpf|deploy|laboratory)/"


def matching(patterns: Iterable[str], files: Sequence[str]) -> list[str]:
    """Return the files that match a pattern, and no pattern that starts with ``!``."""
    return [*filter(_compile(tuple(patterns)).match, files)]


@cache
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    exceptions = "".join(f"(?!{_translate(each[1:])})" for each in patterns if each.startswith("!"))
    choices = "|".join(_translate(each) for each in patterns if not each.startswith("!")) or "(?!)"
    return re.compile(f"{exceptions}(?:{choices})")


def _translate(pattern: str) -> str:
    return (_CODE if pattern.startswith("*") else "") + translate(f"{pattern}*")
