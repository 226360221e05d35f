"""The bus: a thin layer over nats-py for publishing, subscribing, and typed requests in JSON.

etcd is the source of truth and the bus only distributes it, so a lost message must cost no more
than a repeated request. A :class:`Bus` reconnects indefinitely, with short, jittered delays.
cilia.rpc.calls implements the server side of requests.
"""

import cilia.bus.websocket  # noqa: F401
from cilia.bus.client import Bus, BusCounters
from cilia.bus.config import BusConfig
from cilia.bus.connection import connect_bus, open_bus

__all__ = ["Bus", "BusConfig", "BusCounters", "connect_bus", "open_bus"]
