"""Settings of the identity component."""

from contextlib import suppress
from ipaddress import ip_address, ip_network

from cilia.contracts.identities import Numbering
from cilia.contracts.node_addresses import Criterion, CriterionKind
from cilia.model.policy.explain.prohibited import is_martian
from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The identity component allocates security identities and publishes the cluster's
    endpoints.
    """

    cluster_id: int = 0
    """ID of the cluster in a mesh. It forms the upper bits of the cluster's identities. A cluster
    with ID 0 cannot join a mesh.
    """
    cluster_id_bits: int = 8
    """How many of an identity's 24 bits contain the cluster ID, 2 to 12. It must be equal in all
    clusters of a mesh.
    """
    keep_cluster_id: bool = False
    """If ``cluster_id`` and ``former_cluster_id`` are 0, use the ID that is stored in etcd."""
    former_cluster_id: int = 0
    """Previous value of ``cluster_id``. Set it to confirm a change of the cluster's ID."""
    former_cluster_id_bits: int = 8
    """Previous value of ``cluster_id_bits``. Set it to confirm a change of the cluster's ID or of
    its width.
    """
    renumber_seconds: float = 3.0
    """Interval of the rounds that move pods to new identities after a change of the cluster ID."""
    identities: str = ""
    """Range of identities to allocate, as ``first-last``, within the cluster's range. If empty, the
    cluster's entire range is used.
    """
    labels: tuple[str, ...] = ()
    """Rules that select the labels that determine an identity, in addition to the default rules.
    Each has the form ``[!][source:]regex`` and matches from the start of a label's key. ``!``
    excludes a label. If you give a rule without ``!``, labels that match no rule are excluded too.
    A label that a stored selector uses is never excluded. It must be equal on all replicas.
    """
    kube_apiserver_addresses: tuple[str, ...] = ()
    """IP addresses of the entity ``kube-apiserver``, in addition to those that Kubernetes lists for
    the Service ``default/kubernetes``. It must be equal on all replicas.
    """
    kube_apiserver_linger_seconds: float = 60.0
    """Time for which a removed address stays part of the entity ``kube-apiserver``."""
    policy_cidr_match_mode: tuple[str, ...] = ()
    """With ``nodes``, the CIDR rules of Cilium's policy kinds also match the addresses of nodes. A
    NetworkPolicy's ``ipBlock`` always matches them. It must be equal on all replicas.
    """
    gc_seconds: float = 300.0
    """Interval of garbage collection rounds. An unused identity is deleted in the third round. A
    label that counts only because a selector uses it goes on counting for this long afterwards.
    """
    gc_per_second: float = 100.0
    """Maximum number of etcd transactions per second for garbage collection."""
    concurrency: int = 512

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("gc_seconds", "gc_per_second", "renumber_seconds", "kube_apiserver_linger_seconds")
        for mode in self.policy_cidr_match_mode:
            if mode != "nodes":
                raise BadConfig("policy_cidr_match_mode", mode, reason="must be 'nodes' or empty")
        for address in self.kube_apiserver_addresses:
            _read_server(address)

    @property
    def configured_servers(self) -> frozenset[Criterion]:
        """The API servers of ``kube_apiserver_addresses``."""
        return frozenset(map(_read_server, self.kube_apiserver_addresses))

    @property
    def numbering(self) -> Numbering:
        """The configured cluster ID and its width in bits."""
        return Numbering(self.cluster_id, self.cluster_id_bits)

    @property
    def previous_numbering(self) -> Numbering:
        """The previous cluster ID and width, which the configured values may replace."""
        return Numbering(self.former_cluster_id, self.former_cluster_id_bits)


def _read_server(text: str) -> Criterion:
    with suppress(ValueError):
        address = ip_address(text)
        prefix = ip_network(getattr(address, "ipv4_mapped", None) or address)
        if "%" not in text and not is_martian(prefix):
            return Criterion(CriterionKind.CONFIGURED_SERVER, str(prefix))
    reason = "must be a unicast IP address that pods can reach, without a port, a prefix length or a zone"
    raise BadConfig("kube_apiserver_addresses", text, reason=reason)
