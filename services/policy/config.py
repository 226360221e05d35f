"""Settings of the policy component."""

from ipaddress import ip_address
from typing import Literal

from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.runtime.errors import BadConfig, check_setting
from cilia.store.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The policy component stores network policies and resolves them for the agents."""

    barred: tuple[str, ...] = ()
    """IP addresses that are blocked for all pods. Set this to the agents' ``barred``, so that
    ``cilia policy explain`` includes it.
    """
    probes_pass: bool = False
    """Let a node reach the ports of its pods' kubelet probes and lifecycle hooks even if a rule
    denies it. It must be equal on all replicas.
    """
    beside_cilium: bool = False
    """Some nodes run Cilium. Deny rules then also apply to the pods whose labels have not arrived
    yet. It must be equal on all replicas.
    """
    shared_secret_namespaces: tuple[str, ...] = ()
    """Namespaces whose secrets the policies of all namespaces may use. The author of any policy can
    then read those secrets. It must be equal on all replicas.
    """
    http_normalize_path: bool = True
    """Normalise the paths of requests where HTTP rules match on paths. If it is off, a rule for
    ``/public/.*`` also allows ``/public/../admin``. It must be equal on all replicas.
    """
    shared_form_identities: int = 2000
    """From this number of local identities on, rules for many pods are resolved and sent only once
    (the shared form). The flat form returns below half of it. With 0, any cluster shares rules.
    """
    flat_form_seconds: float = 21_600.0
    """Time for which the flat form is kept after a program that needs it has read it."""
    host_firewall: bool = False
    """Enforce the policies that have a ``nodeSelector``. Set it on all replicas and all agents."""
    host_probation_seconds: float = 180.0
    """Time after which a node rolls back a host policy that is not confirmed."""
    host_confirmation: Literal["auto", "manual"] = "auto"
    """With ``manual``, each change of host policies needs ``cilia policy confirm``."""

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.shared_form_identities < 0:
            raise BadConfig("shared_form_identities", self.shared_form_identities, reason="must not be negative")
        if not self.flat_form_seconds >= 1:
            raise BadConfig("flat_form_seconds", self.flat_form_seconds, reason="must be at least 1")
        if not 1 <= self.host_probation_seconds <= 86_400:
            raise BadConfig("host_probation_seconds", self.host_probation_seconds, reason="must be 1 to 86400")
        for namespace in self.shared_secret_namespaces:
            if not is_label(namespace):
                reason = f"is not a valid namespace: {LABEL_IN_WORDS}"
                raise BadConfig("shared_secret_namespaces", namespace, reason=reason)
        check_setting("barred", self.barred, ip_address)
