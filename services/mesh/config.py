"""Settings of the mesh component."""

from ipaddress import ip_network

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.runtime.errors import BadConfig, check_setting
from cilia.store.replica.config import ReplicaConfig
from services.mesh.validation import is_endpoint


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The mesh component exports this cluster's state and imports that of remote clusters."""

    listen: str = "0.0.0.0:2378"
    """Address of the gateway from which remote clusters read the export, as ``host:port``. The
    gateway runs only with ``etcd.tls``.
    """
    advertise: tuple[str, ...] = ()
    """Addresses at which remote clusters reach the gateways, each as ``host:port``. If empty, the
    hosts of ``nats.urls`` are used with the port of ``listen``. With ``etcd.servers_file``, each
    replica announces its ``listen`` instead. Without ``etcd.tls``, remote clusters read etcd
    directly, by default at ``etcd.endpoints``.
    """
    issuer: str = ""
    """Address of this cluster's issuer, which renews the certificates of remote clusters, as
    ``host:port``. If empty, the issuers of ``etcd.servers_file`` are used, or else port 4225 of the
    hosts of ``nats.urls``.
    """
    node_networks: tuple[str, ...] = ()
    """Networks of this cluster's nodes. Node addresses outside them are not exported. If empty, the
    /16 and /48 around each node's addresses are used.
    """
    export_namespaces: tuple[str, ...] = ()
    """Export only the pods and global Services of these namespaces. If empty, all namespaces are
    exported.
    """
    export_selector: str = ""
    """Export only the pods whose identity labels match this selector, such as ``tier!=db``.
    Services share only these pods as backends. If empty, all pods match.
    """
    pulse_seconds: float = 1.0
    """Interval of the heartbeat that shows remote clusters that this cluster's export is complete.
    """
    restore_seconds: float = 15.0
    """How long the export's heartbeat is suspended after etcd was restored from a backup, so that
    agents can first republish the state that the backup lacks.
    """
    rebuild_wait_seconds: float = 60.0
    """With ``etcd.servers_file``: how long a rebuild of etcd waits for an unreachable remote
    cluster, whose pods then count as unknown pods. A cluster that is reachable but sends no
    heartbeat gets five times as long.
    """
    silent_seconds: float = 10.0
    """Time without a heartbeat after which a remote cluster is reported as silent."""
    most_nodes: int = 5_000
    """Maximum number of nodes that are imported from one remote cluster."""
    most_blocks: int = 40_000
    """Maximum number of address blocks that are imported from one remote cluster."""
    most_identities: int = 30_000
    """Maximum number of identities that are imported from one remote cluster."""
    most_endpoints: int = 200_000
    """Maximum number of pods that are imported from one remote cluster."""
    most_backends: int = 50_000
    """Maximum number of Service backends that are imported from one remote cluster."""
    most_bytes: int = 64 << 20
    """Maximum size of one remote cluster's rows in the local etcd. An export that needs more than
    four times as much memory is not read at all.
    """
    most_bytes_per_second: int = 128 << 10
    """Maximum sustained rate at which one remote cluster's changes are written to the local etcd.
    Further changes wait.
    """

    @property
    def is_placed_freely(self) -> bool:
        """Whether the replicas move between nodes, and a lost etcd is rebuilt automatically."""
        return bool(self.etcd.servers_file)

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("pulse_seconds", "restore_seconds", "rebuild_wait_seconds", "silent_seconds")
        self.require_positive(*(field for field in self.__struct_fields__ if field.startswith("most_")))
        for namespace in self.export_namespaces:
            if not is_label(namespace):
                raise BadConfig("export_namespaces", namespace, reason=LABEL_IN_WORDS)
        check_setting("node_networks", self.node_networks, ip_network)
        if self.export_selector:
            check_setting("export_selector", [self.export_selector], LabelSelector.parse)
        if self.issuer and not is_endpoint(self.issuer):
            raise BadConfig("issuer", self.issuer, reason="must be host:port")
        for endpoint in self.advertise:
            if not is_endpoint(endpoint):
                raise BadConfig("advertise", endpoint, reason="must be host:port")
