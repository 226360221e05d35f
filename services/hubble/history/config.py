"""Settings of hubble's history, which stores past flows and cluster state on disk."""

from ipaddress import ip_address
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from cilia.runtime.errors import check_setting


class Retention(NamedTuple):
    """Limits of one database."""

    size_bytes: int
    age_ns: int


class HistoryConfig(Struct, frozen=True, kw_only=True):
    """The history of flows and of the cluster's state."""

    directory: str = ""
    """Directory for the history's databases. Each replica needs its own. If empty, no history is
    kept.
    """
    hours: Annotated[float, Meta(gt=0, le=1e5)] = 168.0
    """Maximum age of stored flows and state changes, up to 100,000."""
    flows_mebibytes: Annotated[int, Meta(gt=0)] = 1024
    """Maximum size of the database of flows. The default holds about 14 million flows."""
    timeline_mebibytes: Annotated[int, Meta(gt=0)] = 512
    """Maximum size of the database of past state. Current objects are kept even beyond it."""
    rate: Annotated[int, Meta(gt=0)] = 1000
    """Maximum number of flows per second that each node sends to the history."""
    records_seconds: Annotated[float, Meta(ge=0, le=86_400)] = 60.0
    """Interval at which the packet and byte counts of an open connection are recorded, up to
    86,400. 0 turns off these connection records.
    """
    barred: tuple[str, ...] = ()
    """IP addresses that are blocked for all pods. Set this to the agents' ``barred``, so that past
    verdicts include it.
    """

    def __post_init__(self) -> None:
        check_setting("history.barred", self.barred, ip_address)

    def retention(self, mebibytes: int) -> Retention:
        """Return the size and age limits for a database of at most ``mebibytes``."""
        return Retention(mebibytes << 20, round(self.hours * 3600e9))
