"""Settings of the policy component."""

from ipaddress import ip_address

from cilia.errors import BadConfig
from cilia.owner.config import OwnerConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """The policy component stores network policies and resolves them for the agents."""

    barred: tuple[str, ...] = ()
    """IP addresses that are blocked for all pods. Set this to the agents' ``barred``, so that
    ``cilia policy explain`` includes it.
    """
    probes_pass: bool = False
    """Let a node reach its own pods even if a rule denies it, so that no policy fails a kubelet
    probe. It must be equal on all replicas.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in self.barred:
            try:
                ip_address(address)
            except ValueError as error:
                raise BadConfig("barred", address, source="configuration", reason=str(error)) from error
