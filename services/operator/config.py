"""Settings of the operator."""

from cilia.errors import BadConfig
from cilia.owner.config import OwnerConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the operator, beside those of every owner."""

    round_seconds: float = 30.0
    """Pause between two looks at the cluster."""
    pool_share: float = 0.9
    """Part of a pool's blocks that nodes may have before somebody is told."""
    certificate_days: float = 14.0
    """Time before the end of a certificate at which somebody is told."""
    compaction_hours: float = 2.0
    """Time without a compaction of etcd after which ``cilia status`` warns."""

    def __post_init__(self) -> None:
        OwnerConfig.__post_init__(self)
        self.require_positive("round_seconds", "certificate_days", "compaction_hours")
        if not 0 < self.pool_share <= 1:
            raise BadConfig(
                "pool_share",
                self.pool_share,
                source="configuration",
                reason="a part of the blocks, above 0 and up to 1",
            )
