"""Groups similar lines of Envoy's access log, so that a flood of requests can be counted without
decoding every line.
"""

import re
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import chain, islice
from typing import Final, NamedTuple

from cilia.envoy.access_log import SEPARATOR, RequestHead, parse_head

_LINE: Final = re.compile(
    rb"^((\d+) ([\d.]+|\[[\da-f:.]+\]):\d+ ([^\r\n]+)\r(\d{0,15})\r\d{1,16}\r(.*)\r\2)$", re.MULTILINE
)
"""Captures the line, connection ID, client address, rest of the head, latency, and the target."""


class RequestGroup(NamedTuple):
    """Requests of one client to one server, with the same verdict, method and status."""

    head: RequestHead
    """Head of the first request. The others may belong to other connections."""
    rows: list[tuple[bytes, ...]]

    def latencies_us(self) -> list[int]:
        """Return the latency of each request that has a response."""
        return [int(row[4]) for row in self.rows if row[4]]

    def sample(self, count: int) -> list[tuple[bytes, int]]:
        """Return ``count`` lines, each with the number of equal requests that it stands for.

        Each URL is taken once before any is taken twice, and rare URLs come first.
        """
        if not count or count >= len(self.rows):
            return [(row[0], 1) for row in self.rows[:count]]
        by_target = defaultdict[bytes, list[tuple[bytes, ...]]](list)
        for row in self.rows:
            by_target[row[5]].append(row)
        equals = sorted(by_target.values(), key=len)[:count]
        repeats = [*islice(chain.from_iterable(rows[1:] for rows in equals), count - len(equals))]
        repeated = Counter(row[5] for row in repeats)
        return [(rows[0][0], len(rows) - repeated[rows[0][5]]) for rows in equals] + [(row[0], 1) for row in repeats]


def group_lines(lines: bytes) -> tuple[list[RequestGroup], int]:
    """Return the groups of some lines, the smallest first, and the number of damaged lines."""
    similar = defaultdict[tuple[bytes, ...], list[tuple[bytes, ...]]](list)
    for row in _LINE.findall(lines):
        similar[row[2:4]].append(row)
    groups = []
    for rows in sorted(similar.values(), key=len):
        with suppress(ValueError):
            groups.append(RequestGroup(parse_head(rows[0][0].partition(SEPARATOR)[0]), rows))
    return groups, lines.count(b"\n") - sum(len(group.rows) for group in groups)
