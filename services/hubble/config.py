"""Settings of the hubble component, which serves flows through an API and a web page."""

import os
import socket

from msgspec import Struct

from cilia.bus import BusConfig
from cilia.runtime.configuration.config import Sources
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.telemetry import TelemetryConfig
from services.hubble.api import ApiConfig
from services.hubble.history.config import HistoryConfig
from services.hubble.otlp.config import OtlpConfig
from services.hubble.web.config import WebConfig


class Config(Struct, frozen=True, kw_only=True):
    """Hubble serves the flows of all nodes through an API and a web page, and keeps their
    history.
    """

    cluster: str = "local"
    """Name of the cluster, as used in NATS subjects and etcd keys. It must be equal in all
    components.
    """
    replica: str = f"{socket.gethostname()}-{os.getpid()}"
    """Name of this process, which must be unique among the component's replicas."""
    history: HistoryConfig = HistoryConfig()
    api: ApiConfig = ApiConfig()
    nats: BusConfig = BusConfig()
    log: LogConfig = LogConfig()
    otlp: OtlpConfig = OtlpConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    web: WebConfig = WebConfig()
    sources: Sources = Sources()
