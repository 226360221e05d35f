"""Settings of the export of flows to OpenTelemetry."""

import re

from msgspec import Struct, json

from cilia.config import Secret
from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.errors import BadConfig
from cilia.selection import Selection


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
        if self.endpoint and not re.fullmatch(r"https?://[^/@\s]+(/\S*)?", self.endpoint):
            raise _bad("endpoint", self.endpoint.rpartition("@")[2], "http://HOST:PORT or https://, without a user")
        if not self.authorization.isprintable():
            raise _bad("authorization", "(secret)", "one line of text")
        for name in ("rate", "timeout_seconds"):
            if not getattr(self, name) > 0:
                raise _bad(name, getattr(self, name), "above 0")
        for name in ("filter", "exclude"):
            try:
                Selection(ObserveFlows((getattr(self, name),)))
            except ValueError as error:
                raise _bad(name, json.encode(getattr(self, name)).decode(), str(error)) from error

    @property
    def wanted(self) -> ObserveFlows:
        """Interest that is announced to agents."""
        excluded = () if self.exclude == FlowFilter() else (self.exclude,)
        return ObserveFlows((self.filter,), rate=self.rate, excluded=excluded)


def _bad(field: str, value: object, reason: str) -> BadConfig:
    return BadConfig(f"otlp.{field}", str(value), source="configuration", reason=reason)
