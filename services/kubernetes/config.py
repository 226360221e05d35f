"""Settings of Kubernetes' watcher."""

from cilia.owner.config import OwnerConfig
from services.kubernetes.api.config import ApiConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the watcher, beside those of every owner."""

    api: ApiConfig = ApiConfig()
    retaint: bool = False
    """A node whose agent has fallen silent gets the taint ``agent-not-ready`` again."""
    exports: bool = False
    """CiliumEndpoints, CiliumIdentities and CiliumNodes are written."""
    exports_per_second: float = 20.0
    """Most writes of them."""
    flow_events: bool = False
    """Pods get Events about flows that policy denies."""

    def __post_init__(self) -> None:
        OwnerConfig.__post_init__(self)
        self.require_positive("exports_per_second")
