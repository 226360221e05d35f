"""Lists as text: their syntax in a flag or an environment variable, and a short form for messages.

A list is either separated by commas, or a JSON array of strings, which can hold any text. Only
``["`` starts an array, because IPv6 addresses and regular expressions also start with a bracket.
"""

import json
import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

MAX_NAMES: Final = 3
"""Number of names that a message shows. Further names are only counted."""
_ARRAY_RE: Final = re.compile(r'\s*\[\s*("|\]\s*$)')
_ITEM_RE: Final = re.compile(r"(?:\\.|\{[^{}]*\}|\[[^\[\]]*\]|\([^()]*\)|[^,])+")


def split_at_commas(text: str) -> list[str]:
    """Return the items between commas, without surrounding white space and without empty items.

    A comma in brackets or after a backslash is part of its item, as in the expression ``a{1,3}``.
    """
    return [item for part in _ITEM_RE.findall(text) if (item := part.strip())]


def parse_list(text: str) -> list[str]:
    """Return the items of a list in either form.

    Raises:
        msgspec.DecodeError: The text starts like a JSON array of strings, but is not one.
    """
    return msgspec.json.decode(text, type=list[str]) if _ARRAY_RE.match(text) else split_at_commas(text)


def format_list(items: Sequence[str]) -> str:
    """Return text that :func:`parse_list` reads as these items; with commas if that is possible."""
    text = ",".join(items)
    is_exact = not _ARRAY_RE.match(text) and split_at_commas(text) == list(items)
    return text if is_exact else json.dumps(items, ensure_ascii=False)


def join_few(names: Iterable[str], shown: int = MAX_NAMES) -> str:
    """Return the first few names, and the number of the others."""
    listed = [*names]
    return ", ".join(listed[:shown]) + (f" and {len(listed) - shown} more" if len(listed) > shown else "")
