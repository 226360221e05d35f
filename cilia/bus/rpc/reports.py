"""Serves the ``report`` API, which gives ``cilia sysdump`` a process's settings, metrics and log.

:mod:`cilia.contracts.reports` defines the response.
"""

import platform
import re
from collections.abc import Iterator
from typing import Any, Final

from cilia import __version__, find_commit
from cilia.bus.rpc.calls import Calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.builds import Build
from cilia.contracts.kinds import KINDS
from cilia.contracts.messages import Empty
from cilia.contracts.reports import PROCESS_REPORT, Report
from cilia.runtime.diagnostics.logs import latest_lines
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.redaction import redact

BUILD: Final = Build(__version__, find_commit(), max(kind.edition for kind in KINDS.values()))
"""The build of this process, read when it starts."""
_URL_RE: Final = re.compile(r"(\w+://)(?:[^/\s,]*@)?([^/?\s,]*)[^\s,]*")
"""Matches a URL. Only its scheme and host are reported, because the rest may contain a secret."""
MAX_LOG_LENGTH: Final = 256 << 10
"""Maximum number of log characters in a report, which must fit into one message."""
MAX_METRICS: Final = 256 << 10
"""Maximum bytes of metrics in a report. The many flow metrics sort last, so they are cut first."""


def report_calls(name: str, settings: RunningSettings[Any], metrics: Metrics) -> Calls:
    """Return the handler of the call ``report`` for this process."""

    async def answer(_: Empty) -> Report:
        return Report(
            name=name,
            version=BUILD.version,
            python=platform.python_version(),
            kernel=platform.release(),
            settings={each.name: redact(_URL_RE.sub(r"\1\2", each.value)) for each in settings.show()},
            metrics=b"".join(metrics.prometheus()[:MAX_METRICS].rpartition(b"\n")[:2]).decode(),
            log=tuple(_newest_lines(map(redact, latest_lines()))),
        )

    return PROCESS_REPORT.handled_by(answer)


def _newest_lines(lines: Iterator[str]) -> list[str]:
    """Return the latest lines that fit into MAX_LOG_LENGTH."""
    found: list[str] = []
    size = 0
    for line in reversed(tuple(lines)):
        size += len(line)
        if size > MAX_LOG_LENGTH:
            break
        found.append(line)
    return found[::-1]
