"""Options of the policy engine: when default deny applies, and what the reserved labels match."""

from dataclasses import dataclass
from enum import Enum

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.inspection import ClusterNetworks
from cilia.model.policy.engine.clusters import LocalScope
from cilia.model.policy.engine.rules import Clusters, Prefix


class Mode(Enum):
    """Enforcement mode: when a subject is denied by default."""

    DEFAULT = "default"
    """Denied in a direction for which a policy isolates it."""
    ALWAYS = "always"
    NEVER = "never"
    """Never denied, and deny rules have no effect either."""


@dataclass(frozen=True, slots=True)
class Options:
    """Options of the engine; the defaults are Cilium's.

    Attributes:
        mode: The initial enforcement mode.
        dual_stack: External addresses are ``world-ipv4`` or ``world-ipv6``, as in the agents.
            Otherwise they are all IPv4 and ``world``, as in single-stack Cilium clusters.
        admit_host: A node reaches its own pods unless a rule denies it.
        probes_pass: A node reaches the probed ports of its own pods even if a rule denies it.
        beside_cilium: Some nodes run Cilium, so a local pod can send before its labels are known.
        reserved_subjects: Reserved identities that can have endpoints.
        barred: Addresses that are blocked for all pods.
        cluster: The local cluster's name, which selectors can use.
        peer_clusters: The clusters that a selector initially covers if it names no cluster.
        shared_secret_namespaces: Namespaces whose secrets every policy may use; None means all.
        http_normalize_path: HTTP rules match normalised paths.
        networks: The pools and remote clusters, for an engine that gets no events about them.
    """

    mode: Mode = Mode.DEFAULT
    dual_stack: bool = True
    admit_host: bool = True
    probes_pass: bool = False
    reserved_subjects: frozenset[Identity] = frozenset({Identity(Reserved.INIT)})
    barred: frozenset[Prefix] = frozenset()
    cluster: str = ""
    peer_clusters: Clusters = Clusters.LOCAL
    shared_secret_namespaces: frozenset[str] | None = None
    http_normalize_path: bool = True
    networks: tuple[ClusterNetworks, ...] = ()
    beside_cilium: bool = False

    @property
    def home(self) -> LocalScope:
        """The local cluster's name, and the initial default cluster scope of selectors."""
        return LocalScope(self.cluster, self.peer_clusters)
