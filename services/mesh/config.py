"""Settings of the mesh service."""

from collections.abc import Callable
from ipaddress import ip_network

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.errors import BadConfig
from cilia.owner.config import OwnerConfig
from services.mesh.validation import is_endpoint


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the mesh service, beside those of every owner."""

    listen: str = "0.0.0.0:2378"
    """``host:port`` of the gateway, at which remote clusters read our export; only with TLS."""
    advertise: tuple[str, ...] = ()
    """``host:port`` at which remote clusters reach the gateways; none: that port at the hosts of
    the bus. Without TLS they read etcd itself, by default where this service does.
    """
    node_networks: tuple[str, ...] = ()
    """Networks that our nodes' addresses are in; none: the /16 and /48 around each."""
    export_namespaces: tuple[str, ...] = ()
    """Namespaces whose pods and global services remote clusters learn of; none: all."""
    export_selector: str = ""
    """Labels of the pods that remote clusters learn of, such as ``tier!=db``; empty: all."""
    pulse_seconds: float = 1.0
    """Pause between two marks that our export is whole."""
    restore_seconds: float = 15.0
    """Time after a restore of our etcd without such a mark: agents write what the backup lacked."""
    silent_seconds: float = 10.0
    """Time without such a mark of a remote cluster after which it is called silent."""
    most_nodes: int = 5_000
    """Nodes that are imported of one remote cluster; further ones are refused."""
    most_blocks: int = 40_000
    """Blocks of these nodes, likewise."""
    most_identities: int = 30_000
    """Identities that are imported of one remote cluster."""
    most_endpoints: int = 200_000
    """Pods that are imported of one remote cluster."""
    most_backends: int = 50_000
    """Backends that are imported of one remote cluster."""
    most_bytes: int = 64 << 20
    """Bytes of one remote cluster's rows in our etcd; in memory it may take four times as many."""
    most_bytes_per_second: int = 128 << 10
    """Changes of one remote cluster that are written in the long run; further ones wait."""

    def __post_init__(self) -> None:
        OwnerConfig.__post_init__(self)
        self.require_positive("pulse_seconds", "restore_seconds", "silent_seconds")
        self.require_positive(*(field for field in self.__struct_fields__ if field.startswith("most_")))
        for namespace in self.export_namespaces:
            if not is_label(namespace):
                raise BadConfig("export_namespaces", namespace, source="configuration", reason=LABEL_IN_WORDS)
        for network in self.node_networks:
            _require_readable("node_networks", network, ip_network)
        if self.export_selector:
            _require_readable("export_selector", self.export_selector, LabelSelector.parse)
        for endpoint in self.advertise:
            if not is_endpoint(endpoint):
                raise BadConfig("advertise", endpoint, source="configuration", reason="must be host:port")


def _require_readable(field: str, text: str, read: Callable[[str], object]) -> None:
    try:
        read(text)
    except ValueError as error:
        raise BadConfig(field, text, source="configuration", reason=str(error)) from error
