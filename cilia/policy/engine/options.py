"""Options of the policy engine: when default deny applies, and what the reserved labels match."""

from dataclasses import dataclass
from enum import Enum

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.policy.engine.clusters import Home
from cilia.policy.engine.rules import Clusters, Prefix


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
        mode: Enforcement mode at the start.
        dual_stack: Outside addresses are world-ipv4 and world-ipv6, as agents have them; otherwise
            all are IPv4, and world, as in single-stack Cilium clusters.
        admit_host: A node reaches its own pods unless a rule denies it.
        probes_pass: It reaches them whatever a rule denies, as Kubernetes' probes need it.
        reserved_subjects: Reserved identities that can have endpoints.
        barred: Addresses with which no pod talks.
        cluster: Our cluster's name, by which selectors may mean its pods.
        peer_clusters: Clusters that a selector means if it names none, at the start.
        shared_secret_namespaces: Namespaces whose secrets every policy may use; None means all.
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

    @property
    def home(self) -> Home:
        """Our cluster, as selectors see it at the start."""
        return Home(self.cluster, self.peer_clusters)
