"""Messages of the agent's ``fqdn-list`` API, which lists the DNS names that pods looked up."""

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.messages import Message, Natural


class ListFqdns(Message, frozen=True, omit_defaults=True):
    """``fqdn-list``: list one page of DNS records. An empty filter matches every record."""

    namespace: str = ""
    endpoint: Natural = 0
    """ID of a pod on its node."""
    pattern: str = ""
    """A name, or a pattern as in ``matchPattern``."""
    prefix: str = ""
    """Start of the name, in lower case."""
    address: str = ""
    expired: bool = False
    """Include expired records."""
    start: tuple[Natural, Natural] = (0, 0)
    """Cursor for paging: the field ``next`` of the previous page."""
    of_host: bool = False
    """List the lookups of the node itself, which its host firewall sees, instead of its pods'."""


class FqdnRecord(Message, frozen=True):
    """An address that a pod received for a name. Times are Unix time in ns."""

    node: str
    pod: str
    name: str
    address: str
    ttl_seconds: int
    learnt_ns: int
    expires_ns: int
    """End of the grace period after the TTL, or after the name's last connection."""
    is_expired: bool
    counts_for_policy: bool
    """``toFQDNs`` rules use this record, because a DNS rule covers the lookup and the record has
    not expired.
    """
    is_in_use: bool = False
    """The pod has connections to an address of the name, so the record does not expire yet."""


class FqdnEviction(Message, frozen=True):
    """The latest loss of a valid record from a pod's full cache. ``setting`` names the quota."""

    pod: str
    setting: str
    time_ns: int


class FqdnPage(Message, frozen=True):
    """Response to ``fqdn-list``. An empty page can still have a ``next``."""

    records: tuple[FqdnRecord, ...] = ()
    next: tuple[int, int] | None = None
    evictions: tuple[FqdnEviction, ...] = ()
    """Of the pods that the request selects. Only the last page has them."""


AGENT_FQDN_LIST = Call("agent", "fqdn-list", ListFqdns, FqdnPage, OBSERVERS)
