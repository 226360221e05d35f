"""Client for NATS (the *bus*), through which Cilia's components exchange messages.

It is a thin layer over nats-py for publishing, subscribing, and typed requests in JSON.

etcd is the source of truth and NATS only distributes its data, so repeating a request must be
enough to recover from a lost message. A :class:`Bus` reconnects indefinitely, with short, jittered
delays. cilia.bus.rpc.calls implements the server side of requests.
"""

import cilia.bus.websocket  # noqa: F401
from cilia.bus.client import Bus, BusCounters
from cilia.bus.config import BusConfig
from cilia.bus.connection import connect_bus, open_bus

__all__ = ["Bus", "BusConfig", "BusCounters", "connect_bus", "open_bus"]
