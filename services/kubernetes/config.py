"""Settings of the kubernetes component."""

from cilia.owner.config import OwnerConfig
from services.kubernetes.api.config import ApiConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """The kubernetes component imports objects from the API server and writes their status back."""

    api: ApiConfig = ApiConfig()
    retaint: bool = False
    """Give a node the taint ``node.cilium.io/agent-not-ready`` again when its agent stops
    responding.
    """
    exports: bool = False
    """Write CiliumEndpoints, CiliumIdentities and CiliumNodes to the API server."""
    exports_per_second: float = 20.0
    """Maximum number of writes per second for ``exports``, for all kinds together."""
    flow_events: bool = False
    """Give pods Kubernetes Events about flows that policy denies."""

    def __post_init__(self) -> None:
        OwnerConfig.__post_init__(self)
        self.require_positive("exports_per_second")
