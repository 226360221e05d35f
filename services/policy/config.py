"""Settings of the policy service."""

from ipaddress import ip_address

from cilia.errors import BadConfig
from cilia.owner.config import OwnerConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the policy service: those of every owner.

    Its requests under way include those that wait for agents.
    """

    barred: tuple[str, ...] = ()
    """Addresses that agents keep from all pods, by their setting of this name; for explanations."""
    probes_pass: bool = False
    """A node reaches its own pods whatever a rule denies, so that no policy fails a probe of
    Kubernetes; the same for all replicas.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in self.barred:
            try:
                ip_address(address)
            except ValueError as error:
                raise BadConfig("barred", address, source="configuration", reason=str(error)) from error
