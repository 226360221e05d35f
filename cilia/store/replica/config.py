"""Settings that every component with state in etcd has."""

import os
import socket
from typing import Final

from msgspec import Struct

from cilia.bus import BusConfig
from cilia.runtime.configuration.config import Sources
from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.telemetry import TelemetryConfig
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import EtcdConfig

PER_REPLICA_SETTINGS: Final = frozenset({"replica", "telemetry.listen"})
"""Settings that are expected to differ between the replicas of a component."""


class ReplicaConfig(Struct, frozen=True, kw_only=True):
    """Settings that all components with state in etcd share."""

    cluster: str = "local"
    """Name of the cluster, as used in NATS subjects and etcd keys. It must be equal in all
    components.
    """
    replica: str = f"{socket.gethostname()}-{os.getpid()}"
    """Name of this process, which must be unique among the component's replicas."""
    expected_replicas: int = 1
    """Number of replicas that this component should have. ``cilia status`` reports it if fewer
    respond. With 1, the leader probes etcd and NATS less often until a second replica appears.
    """
    concurrency: int = 256
    """Maximum number of requests in progress, including those that wait for etcd or for agents.
    Further requests are refused as ``busy``.
    """
    election_seconds: int = 2
    """Lifetime of the leader's lease. If the leader dies or hangs, another replica takes over after
    this time. etcd raises it to at least 2.
    """
    nats: BusConfig = BusConfig()
    etcd: EtcdConfig = EtcdConfig()
    log: LogConfig = LogConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    sources: Sources = Sources()

    def __post_init__(self) -> None:
        self.require_positive("expected_replicas", "concurrency", "election_seconds")
        if self.etcd.servers_file != self.nats.servers_file:
            reason = "must be the same file as nats.servers_file"
            raise BadConfig("etcd.servers_file", str(self.etcd.servers_file or ""), reason=reason)

    def current_replicas(self) -> int:
        """Return the expected number of replicas, from the servers file if there is one."""
        path = self.etcd.servers_file
        return open_servers(path).servers.replicas if path else self.expected_replicas

    def require_positive(self, *fields: str) -> None:
        """Check that the given settings are greater than 0.

        Raises:
            BadConfig: A setting is 0 or negative. The error names the first such setting.
        """
        for field in fields:
            value = getattr(self, field)
            if value <= 0:
                raise BadConfig(field, value, source="configuration", reason="must be above 0")
