"""Implements kubectl's templates for ``-o jsonpath=``, with jsonpath-ng for the paths.

A template consists of text, ``{.path}``, ``{"literal"}`` and ``{range .path}...{end}``; see
https://kubernetes.io/docs/reference/kubectl/jsonpath/
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from jsonpath_ng.exceptions import JSONPathError
from jsonpath_ng.ext import parse

from cilia.runtime.errors import BadInput

Template = Callable[[Any], str]
_TOKEN: Final = re.compile(r"""\{(?:"(?:\\.|[^"\\])*"|'[^']*'|[^{}"'])*\}|[^{]+|\{""")
_DOTTED_KEY: Final = re.compile(r"\.([\w/-]+(?:\\\.[\w/-]+)+)")


def parse_template(text: str) -> Template:
    """Parse a template.

    Raises:
        ValueError: The template is invalid.
    """
    return _compile_sequence(iter(_TOKEN.findall(text)), in_range=False)


def _compile_sequence(pieces: Iterator[str], *, in_range: bool) -> Template:
    parts, has_end = [], False
    for piece in pieces:
        if has_end := piece.replace(" ", "") == "{end}":
            break
        parts.append(_compile_part(piece, pieces))
    if has_end != in_range:
        raise ValueError("each {range} needs one {end}")
    return lambda data: "".join(part(data) for part in parts)


def _compile_part(piece: str, rest: Iterator[str]) -> Template:
    if piece == "{":
        raise ValueError("a brace is not closed in the JSONPath template")
    inner = piece[1:-1].strip()
    if not piece.startswith("{") or inner.startswith(('"', "'")):
        literal: str = json.loads(f'"{inner[1:-1]}"') if piece.startswith("{") else piece
        return lambda _: literal
    find = _compile_path(inner.removeprefix("range ").strip())
    if inner.startswith("range "):
        body = _compile_sequence(rest, in_range=True)
        return lambda data: "".join(map(body, find(data)))
    return lambda data: " ".join(map(_to_text, find(data)))


def _compile_path(text: str) -> Callable[[Any], list[Any]]:
    """Return a function that finds the values at a path. As in kubectl, a list has ``.items``."""
    steps = _DOTTED_KEY.sub(lambda key: "['" + key[1].replace("\\", "") + "']", text.lstrip("$@").rstrip("."))
    try:
        path = parse("$" + steps.replace(".[", "["))
    except JSONPathError as error:
        raise ValueError(f"{text!r} is not a valid JSONPath: {error}") from error

    def find(data: Any) -> list[Any]:
        root = {"items": data} if isinstance(data, list) and steps.startswith(".items") else data
        try:
            return [found.value for found in path.find(root)]
        except (LookupError, TypeError):  # the path indexes a value that is not a list
            return []
        except re.error as error:
            raise BadInput(text, f"invalid regular expression: {error}") from error

    return find


def _to_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"), ensure_ascii=False)
