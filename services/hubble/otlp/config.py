"""Settings of the export of flows to OpenTelemetry."""

import math
import re
from urllib.parse import urlsplit

from msgspec import Struct, json

from cilia.config import Secret
from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.errors import BadConfig
from cilia.selection import Selection, too_costly


class OtlpConfig(Struct, frozen=True, kw_only=True):
    """Collector of flows, and the flows that it gets. Each replica that has one sends them all."""

    endpoint: str = ""
    """Base URL of an OTLP/HTTP collector, such as ``http://127.0.0.1:4318``; empty: no export."""
    authorization: Secret = Secret("")
    """Value of the header ``Authorization``."""
    filter: FlowFilter = FlowFilter()
    """Flows that are exported; agents send no others."""
    exclude: FlowFilter = FlowFilter()
    """Flows that are not, if any of its fields is set."""
    rate: int = 1000
    """Most flows a second of each node."""
    timeout_seconds: float = 5.0
    """Longest wait for one answer of the collector."""

    def __post_init__(self) -> None:
        if self.endpoint and not _is_url(self.endpoint):
            raise _bad("endpoint", self.endpoint.rpartition("@")[2], "http://HOST:PORT or https://, without a user")
        if not self.authorization.isprintable():
            raise _bad("authorization", "(secret)", "one line of text")
        for name in ("rate", "timeout_seconds"):
            if not 0 < getattr(self, name) < math.inf:
                raise _bad(name, getattr(self, name), "finite, and above 0")
        for name in ("filter", "exclude"):
            try:
                Selection(ObserveFlows((getattr(self, name),)))
            except ValueError as error:
                raise _bad(name, json.encode(getattr(self, name)).decode(), str(error)) from error
        if reason := too_costly(self.wanted):
            raise _bad("filter", "(with otlp.exclude)", reason)

    @property
    def wanted(self) -> ObserveFlows:
        """Interest that is announced to agents."""
        excluded = () if self.exclude == FlowFilter() else (self.exclude,)
        return ObserveFlows((self.filter,), rate=self.rate, excluded=excluded)


def _is_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        host, port = (url.hostname or "").encode("idna"), url.port  # as the resolver will
    except ValueError:
        return False
    return bool(host and port != 0 and re.fullmatch(r"https?://[^/@\s]+(/\S*)?", text))


def _bad(field: str, value: object, reason: str) -> BadConfig:
    return BadConfig(f"otlp.{field}", str(value), source="configuration", reason=reason)
