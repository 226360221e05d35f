"""Normalises a request's path as Envoy does where rules match on paths.

services/proxy/resources/paths.py has the same steps for Envoy.
"""

import re
import string
from typing import Final
from urllib.parse import quote

HIDDEN_PARENT: Final = "/..;"
"""Servlet containers read this as ``/..``. It survives normalisation if its dots were escaped."""
_DOT_PARAMETERS: Final = re.compile(r"(/\.\.?);[^/]*")
_NESTED_ESCAPE: Final = re.compile(r"%(?![0-9a-f]{2})(?=(?:[0-9a-f]|%3[0-9]|%[46][1-6]){2})", re.IGNORECASE)
_UNRESERVED: Final = string.ascii_letters + string.digits + "-._~"
_UNESCAPED: Final = "!$%&'()*+,/:;=@[]"
_ESCAPE_RE: Final = re.compile(r"%([0-9a-fA-F]{2})")
_ESCAPED_SLASH: Final = re.compile(r"%2f|%5c", re.IGNORECASE)
_INVALID_RE: Final = re.compile(r"[^!-~]|#")


def normalise_path(target: str, *, keeps_escaped_slashes: bool = False) -> str:
    """Resolve dot segments, merge slashes and decode needless escapes. The query is unchanged."""
    path, mark, query = target.partition("?")
    if not keeps_escaped_slashes:
        path = _ESCAPED_SLASH.sub("/", path)
    path = _DOT_PARAMETERS.sub(r"\1", path).replace("\\", "/")
    path = _NESTED_ESCAPE.sub("%25", path)
    path = _ESCAPE_RE.sub(_decode_unreserved, quote(path, safe=_UNESCAPED, errors="replace"))
    segments = path.removeprefix("/").split("/")
    kept: list[str] = []
    for segment in segments:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    if segments[-1] in (".", ".."):
        kept.append("")
    ends_with_slash = len(kept) > 1 and not kept[-1]  # Envoy leaves "//" as it is.
    return "/" + "/".join(filter(None, kept)) + "/" * ends_with_slash + mark + query


def path_problem(target: str, *, normalises: bool = True) -> str:
    """Return why Envoy rejects or redirects a path before it evaluates rules; else empty."""
    if not target.startswith("/") or _INVALID_RE.search(target):
        return "the path is not valid"
    if not normalises:
        return ""
    if "%00" in target.partition("?")[0]:
        return "the path is not valid"
    if _ESCAPED_SLASH.search(target.partition("?")[0]):
        return f"the path has an escaped slash, so the client is redirected to {normalise_path(target)}"
    if HIDDEN_PARENT in normalise_path(target).partition("?")[0]:
        return f"the path contains {HIDDEN_PARENT}"
    return ""


def _decode_unreserved(escape: re.Match[str]) -> str:
    character = chr(int(escape[1], 16))
    return character if character in _UNRESERVED else escape[0]
