"""Settings of the operator component: how often it checks the cluster, and when it warns."""

from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The operator checks the cluster periodically and reports warnings in ``cilia status``."""

    round_seconds: float = 30.0
    """Interval between checks of the cluster."""
    pool_share: float = 0.9
    """Warn if more than this fraction of a pool's blocks is granted to nodes. It is above 0 and up
    to 1.
    """
    certificate_days: float = 14.0
    """Warn if a certificate expires within this time."""
    compaction_hours: float = 2.0
    """Warn if etcd has not been compacted for this long."""
    expects_hubble: bool = False
    """Warn if no replica of the optional hubble component responds."""

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("round_seconds", "certificate_days", "compaction_hours")
        if not 0 < self.pool_share <= 1:
            raise BadConfig("pool_share", self.pool_share, reason="must be a fraction above 0 and at most 1")
