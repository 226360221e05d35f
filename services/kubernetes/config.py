"""Settings of Kubernetes' watcher."""

from cilia.owner.config import OwnerConfig
from services.kubernetes.api.config import ApiConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the watcher, beside those of every owner."""

    api: ApiConfig = ApiConfig()
    retaint: bool = False
    """A node whose agent has fallen silent gets the taint ``agent-not-ready`` again."""
