"""Settings of the policy component."""

from ipaddress import ip_address

from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.errors import BadConfig, check_setting
from cilia.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The policy component stores network policies and resolves them for the agents."""

    barred: tuple[str, ...] = ()
    """IP addresses that are blocked for all pods. Set this to the agents' ``barred``, so that
    ``cilia policy explain`` includes it.
    """
    probes_pass: bool = False
    """Let a node reach its own pods even if a rule denies it, so that no policy fails a kubelet
    probe. It must be equal on all replicas.
    """
    shared_secret_namespaces: tuple[str, ...] = ()
    """Namespaces whose secrets the policies of all namespaces may use. The author of any policy can
    then read those secrets. It must be equal on all replicas.
    """
    http_normalize_path: bool = True
    """Normalise the paths of requests where HTTP rules match on paths. If it is off, a rule for
    ``/public/.*`` also allows ``/public/../admin``. It must be equal on all replicas.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        for namespace in self.shared_secret_namespaces:
            if not is_label(namespace):
                reason = f"is not a valid namespace: {LABEL_IN_WORDS}"
                raise BadConfig("shared_secret_namespaces", namespace, reason=reason)
        check_setting("barred", self.barred, ip_address)
