"""Settings of history."""

from ipaddress import ip_address
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from cilia.errors import BadConfig


class Retention(NamedTuple):
    """Limits of one database."""

    size_bytes: int
    age_ns: int


class HistoryConfig(Struct, frozen=True, kw_only=True):
    """Settings of history."""

    directory: str = ""
    """Directory of this replica's files; empty: no history is kept."""
    hours: Annotated[float, Meta(gt=0, le=1e5)] = 168.0
    """Age beyond which flows and changes are forgotten."""
    flows_mebibytes: Annotated[int, Meta(gt=0)] = 1024
    timeline_mebibytes: Annotated[int, Meta(gt=0)] = 512
    rate: Annotated[int, Meta(gt=0)] = 1000
    """Most flows a second that each node sends for it."""
    records_seconds: Annotated[float, Meta(ge=0, le=86_400)] = 60.0
    """Time between two records of a connection; 0: none are kept."""
    barred: tuple[str, ...] = ()
    """Addresses that agents keep from all pods, by their setting of this name; for verdicts."""

    def __post_init__(self) -> None:
        for address in self.barred:
            try:
                ip_address(address)
            except ValueError as error:
                raise BadConfig("history.barred", address, source="configuration", reason=str(error)) from error

    def retention(self, mebibytes: int) -> Retention:
        """Return the limits of a database of a size."""
        return Retention(mebibytes << 20, round(self.hours * 3600e9))
