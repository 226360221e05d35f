"""Settings of hubble."""

import os
import socket

from msgspec import Struct

from cilia.bus import BusConfig
from cilia.config import Sources
from cilia.logs import LogConfig
from cilia.telemetry import TelemetryConfig
from services.hubble.api import ApiConfig
from services.hubble.history.config import HistoryConfig
from services.hubble.otlp.config import OtlpConfig
from services.hubble.web.config import WebConfig


class Config(Struct, frozen=True, kw_only=True):
    """Settings of hubble; read by :func:`cilia.config.load`."""

    cluster: str = "local"
    replica: str = f"{socket.gethostname()}-{os.getpid()}"
    """Name of this process among the service's replicas."""
    history: HistoryConfig = HistoryConfig()
    api: ApiConfig = ApiConfig()
    nats: BusConfig = BusConfig()
    log: LogConfig = LogConfig()
    otlp: OtlpConfig = OtlpConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    web: WebConfig = WebConfig()
    sources: Sources = Sources()
