"""Formats the tables, links and sentences of the reference pages."""

import re
from collections.abc import Iterable


def table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """Return a Markdown table; empty if there are no rows."""
    first, *rest = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (head, *rows))
    return "\n".join((first, "|---" * len(head) + "|", *rest)) if rest else ""


def links(headings: Iterable[str]) -> str:
    """Return links to headings of the same page."""
    return ", ".join(f"[{heading}](#{heading.replace(' ', '-')})" for heading in headings)


def escape(text: str) -> str:
    """Escape the characters of plain text that Markdown would interpret."""
    return re.sub(r"[*<$]", r"\\\g<0>", text)


def sentence(text: str) -> str:
    """End a text with a full stop, and capitalise its first word unless that is an identifier."""
    text = " ".join(text.split()).removesuffix(".")
    return text and re.sub(r"^[a-z]+\b", lambda word: word[0].capitalize(), text) + "."
