"""Limits how many distinct HTTP requests the agent and the recorder component keep. No I/O.

Clients choose methods, paths and server names freely. Requests over a quota are counted under
increasingly broad patterns. Each *edge* (source, destination, port, direction and verdict) has its
own quota, so denied requests cannot displace allowed ones.
"""

import re
from collections.abc import Hashable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import HTTP, HttpDetails
from cilia.contracts.http_requests import UNKNOWN, RequestSummary
from cilia.model.dns.patterns import EVERY_NAME, normalize_name
from cilia.model.http.path_patterns import ANY_REST, ANY_SEGMENT, escape, with_any_ids

MAX_IDS: Final = 4
"""Maximum number of recorded paths that differ only in numbers, UUIDs or hex IDs."""
MAX_SIBLINGS: Final = 64
"""Maximum number of recorded paths in one directory."""
PATHS: Final = 256
"""Maximum number of exact HTTP paths that are recorded for one edge."""
MAX_PATTERNS: Final = 64
MAX_PREFIXES: Final = 16
"""Maximum number of patterns that have only a path's first segment, or a name's parent domain."""
SERVER_NAMES: Final = 64
"""Maximum number of TLS server names that are recorded for one edge."""
MAX_PATH: Final = 160
"""Maximum length of a recorded path, so that a report fits into a message."""
_METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
_SERVER_NAME: Final = re.compile(r"(?=.{0,253}$)([-_a-z0-9]{1,63}(\.[-_a-z0-9]{1,63})*)?")


def summarise(http: HttpDetails) -> RequestSummary:
    """Return the part of a request that is recorded. A client cannot make it a wildcard."""
    name, path = normalize_name(http.server_name), http.path[:MAX_PATH]
    return RequestSummary(
        method=http.method,
        path=path,
        server_name=name if _SERVER_NAME.fullmatch(name) else UNKNOWN,
        is_tls=http.scheme != HTTP,
        path_pattern="" if path == http.path else escape(path) + ANY_REST,
    )


def without_example(request: RequestSummary) -> RequestSummary:
    """Return a recorded request without its example path, for use as a key."""
    return replace(request, path="") if request.path_pattern else request


class RequestQuota:
    """Remembers the requests of each edge."""

    def __init__(self) -> None:
        self._groups: dict[Hashable, set[Hashable]] = {}
        self.size = 0
        """Number of remembered values."""

    def limit(self, edge: Hashable, request: RequestSummary) -> RequestSummary:
        """Return a request as it is recorded: unchanged, or as the example of a pattern."""
        if name := request.server_name:
            request = replace(request, server_name=self._limit_name(edge, name))
        if not request.method:
            return request
        path, pattern, kind = request.path, request.path_pattern, (request.method, request.server_name)
        if not pattern:
            pattern, max_paths = with_any_ids(path), MAX_IDS
            if pattern == escape(path):
                pattern, max_paths = f"{escape(path.rpartition('/')[0])}/{ANY_SEGMENT}", MAX_SIBLINGS
            if self._fits((edge, "paths"), request, PATHS) and self._admit((edge, kind, pattern), path, max_paths):
                self._admit((edge, "paths"), request, PATHS)
                return request
        prefix = with_any_ids(path[: path.find("/", 1) + 1] or "/") + ANY_REST
        if pattern != ANY_REST:
            if pattern != prefix and self._admit((edge, "patterns"), (kind, pattern), MAX_PATTERNS):
                return replace(request, path_pattern=pattern)
            if self._admit((edge, "prefixes"), (kind, prefix), MAX_PREFIXES):
                return replace(request, path_pattern=prefix)
        return replace(request, method=request.method if request.method in _METHODS else UNKNOWN, path_pattern=ANY_REST)

    def _limit_name(self, edge: Hashable, name: str) -> str:
        if "*" not in name and self._admit((edge, "names"), name, SERVER_NAMES):
            return name
        parent = name.partition(".")[2]
        return f"*.{parent}" if "." in parent and self._admit((edge, "domains"), parent, MAX_PREFIXES) else EVERY_NAME

    def _fits(self, group: Hashable, value: Hashable, limit: int) -> bool:
        values = self._groups.get(group, ())
        return value in values or len(values) < limit

    def _admit(self, group: Hashable, value: Hashable, limit: int) -> bool:
        if fits := self._fits(group, value, limit):
            values = self._groups.setdefault(group, set())
            self.size += value not in values
            values.add(value)
        return fits
