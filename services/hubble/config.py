"""Settings of hubble."""

import os
import socket
from pathlib import Path

from msgspec import Struct

from cilia.bus import BusConfig
from cilia.config import Sources
from cilia.logs import LogConfig
from cilia.telemetry import TelemetryConfig
from services.hubble.history.config import HistoryConfig
from services.hubble.otlp.config import OtlpConfig


class Config(Struct, frozen=True, kw_only=True):
    """Settings of hubble; read by :func:`cilia.config.load`."""

    cluster: str = "local"
    replica: str = f"{socket.gethostname()}-{os.getpid()}"
    """Name of this process among the service's replicas."""
    tls: Path | None = None
    """Directory of the credentials that its listeners show, and of the authorities of clients."""
    history: HistoryConfig = HistoryConfig()
    nats: BusConfig = BusConfig()
    log: LogConfig = LogConfig()
    otlp: OtlpConfig = OtlpConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    sources: Sources = Sources()
