"""Settings of the export of flows to OpenTelemetry."""

import math
import re
from urllib.parse import urlsplit

from msgspec import Struct, json

from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.flows.selection import Selection, size_problem
from cilia.runtime.configuration.config import Secret
from cilia.runtime.errors import BadConfig


class OtlpConfig(Struct, frozen=True, kw_only=True):
    """Export of flows as OpenTelemetry logs."""

    endpoint: str = ""
    """Base URL of an OTLP/HTTP collector, such as ``http://127.0.0.1:4318``. Set it on one replica
    only, because each replica would send all flows. If empty, no flows are exported.
    """
    authorization: Secret = Secret("")
    """Value of the ``Authorization`` header in requests to the collector."""
    filter: FlowFilter = FlowFilter()
    """Only flows that match this filter are exported. Its settings are ANDed, and the values of one
    setting are ORed. An empty filter matches all flows.
    """
    exclude: FlowFilter = FlowFilter()
    """Flows that match this filter are not exported. Its settings are ANDed, and the values of one
    setting are ORed. An empty filter excludes nothing.
    """
    dns: bool = False
    """Also export the DNS queries and answers that match the filters."""
    http: bool = False
    """Also export the HTTP and TLS flows that match the filters."""
    rate: int = 1000
    """Maximum number of flows per second that each node sends for the export."""
    timeout_seconds: float = 5.0
    """Timeout of one request to the collector."""

    def __post_init__(self) -> None:
        if self.endpoint and not _is_url(self.endpoint):
            raise _bad_setting(
                "endpoint", self.endpoint.rpartition("@")[2], "must be an http:// or https:// URL without a user name"
            )
        if not self.authorization.isprintable():
            raise _bad_setting("authorization", "(secret)", "must be one line of text")
        for name in ("rate", "timeout_seconds"):
            if not 0 < getattr(self, name) < math.inf:
                raise _bad_setting(name, getattr(self, name), "must be finite and above 0")
        for name in ("filter", "exclude"):
            try:
                Selection(ObserveFlows((getattr(self, name),)))
            except ValueError as error:
                raise _bad_setting(name, json.encode(getattr(self, name)).decode(), str(error)) from error
        if reason := size_problem(self.flow_request):
            raise _bad_setting("filter", "(with otlp.exclude)", reason)

    @property
    def flow_request(self) -> ObserveFlows:
        """The request that asks the agents for the flows to export."""
        excluded = () if self.exclude == FlowFilter() else (self.exclude,)
        wanted = ObserveFlows((self.filter,), rate=self.rate, excluded=excluded)
        wanted = wanted.with_http() if self.http else wanted
        return wanted.with_dns() if self.dns else wanted


def _is_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        host, port = (url.hostname or "").encode("idna"), url.port  # the resolver uses IDNA too
    except ValueError:
        return False
    return bool(host and port != 0 and re.fullmatch(r"https?://[^/@\s]+(/\S*)?", text))


def _bad_setting(field: str, value: object, reason: str) -> BadConfig:
    return BadConfig(f"otlp.{field}", str(value), reason=reason)
