"""Settings of the recorder component, which stores a summary of the cluster's flows."""

from cilia.store.replica.config import ReplicaConfig


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The recorder stores the cluster's distinct flows, against which policy changes can
    be tested.
    """

    concurrency: int = 1024
    distinct_flows: int = 100_000
    """Maximum number of distinct flows that are kept for the cluster. The least recently seen are
    evicted, external flows first.
    """
    counts_seconds: float = 60.0
    """Interval at which the counters of known flows are written to etcd. New flows are written
    immediately.
    """

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("distinct_flows", "counts_seconds")
