"""Settings of the manager, which runs etcd and NATS on Kubernetes."""

from collections.abc import Iterable
from pathlib import Path

from msgspec import Struct

from cilia.contracts.principals import Role
from cilia.contracts.servers import Servers
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import EtcdConfig
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.enrolment.config import Config as IssuerConfig


class Ports(Struct, frozen=True, kw_only=True):
    """TCP ports of each server pod."""

    nats: int = 4222
    """Port for NATS clients."""
    nats_routes: int = 4223
    """Port for connections between the NATS servers."""
    issuer: int = 4225
    """Port at which nodes request their certificates."""
    etcd: int = 4379
    """Port for etcd clients."""
    etcd_peers: int = 4380
    """Port for connections between the etcd members."""


class Config(Struct, frozen=True, kw_only=True):
    """The manager runs etcd and NATS on Kubernetes. The Helm chart runs it."""

    namespace: str
    """Namespace of Cilia's pods."""
    replica: str
    """Name of this pod."""
    ipv4: str
    """Address of this node."""
    cluster: str = "local"
    """Name of the cluster, as used in NATS subjects and etcd keys."""
    health: str = ""
    """Address that serves ``/healthz``, as ``host:port``. If empty, it is not served."""
    nats_monitor: str = "127.0.0.1:4224"
    """Address of the monitoring endpoint of NATS, as ``host:port``."""
    directory: Path = Path("/pki")
    """Directory with the credentials and control files of the containers ``etcd`` and ``nats``."""
    state_directory: Path = Path("/etcd/data")
    """etcd's data directory."""
    rebuild_seconds: float = 15.0
    """How long the nodes of etcd's majority must be unreachable, deleted or empty for a rebuild."""
    ports: Ports = Ports()
    api: ApiConfig = ApiConfig()
    telemetry: MetricsTls = MetricsTls()
    log: LogConfig = LogConfig()

    def __post_init__(self) -> None:
        if not self.rebuild_seconds > 0:
            raise BadConfig("rebuild_seconds", self.rebuild_seconds, reason="must be above 0")

    def peer_url(self, address: str) -> str:
        """Return the peer URL of the etcd member on a node."""
        return f"https://{address}:{self.ports.etcd_peers}"

    def etcd(self, epoch: str, addresses: Iterable[str]) -> EtcdConfig:
        """Return the etcd admin's connection to some members of an epoch."""
        return EtcdConfig(
            endpoints=tuple(f"{each}:{self.ports.etcd}" for each in addresses),
            tls=self.directory / Role.KEEPER,
            server_name=Servers(epoch=epoch).server_name,
            max_txn_ops=10_000,
            max_request_bytes=10 << 20,
        )

    def issuer(self, servers: Servers) -> IssuerConfig:
        """Return the settings of this pod's certificate issuer."""
        return IssuerConfig(
            namespace=self.namespace,
            hosts=(self.ipv4, servers.server_name),
            listen=f"{self.ipv4}:{self.ports.issuer}",
            nats_urls=",".join(servers.nats),
            cluster=self.cluster,
            directory=self.directory,
        )
