"""Normalises and checks paths as a gateway's Envoy does.

Escaped slashes stay as they are, because APIs such as GitLab's and npm's have them in names.
"""

import re
from typing import Final

from cilia.contracts.gateway_routes import Match, MatchType
from cilia.model.http.paths import normalise_path

HIDDEN_PARENT: Final = r"(?i)[^?]*(?:/|%2f|%5c)\.\.(?:/|%2f|%5c|;|\?|$)"
"""Matches the start of a normalised path with a segment that a backend may read as ``..``."""
_INVALID: Final = re.compile(r"[\x00-\x20\x7f#]|^[^?]*/(?!\.\.?;)[^/?]*%00")
"""Envoy drops the parameters of a dot segment before it looks for an escaped NUL."""


def normalise_target(target: str) -> str:
    """Return the path and query that rules match, and that the backend receives."""
    return normalise_path(target, keeps_escaped_slashes=True)


def target_problem(target: str) -> str:
    """Return why a request's path and query get status 400; empty if they do not."""
    if not target.startswith("/") or _INVALID.search(target):
        return "the path is not valid"
    if re.match(HIDDEN_PARENT, normalise_target(target)):
        return "the path has '..' beside an escaped slash or before ';', so it could leave its route's prefix"
    return ""


def matched_path(match: Match) -> str:
    """Return a match's path, normalised like a request's. A prefix loses its trailing slash."""
    if match.path_type is MatchType.REGEX:
        return match.path
    path = normalise_target(match.path.replace("?", "%3F"))
    return path.rstrip("/") if match.path_type is MatchType.PREFIX else path
