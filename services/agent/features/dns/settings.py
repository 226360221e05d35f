"""The agent's ``dns.*`` settings."""

from msgspec import Struct

from services.agent.base.datapath.loader.settings import DnsDenial
from services.agent.base.validation import check_range


class DnsConfig(Struct, frozen=True, kw_only=True):
    """DNS rules, ``toFQDNs``, and the names in flows."""

    denial: DnsDenial = DnsDenial.NXDOMAIN
    """Response to a query that policy denies."""
    grace_seconds: int = 60
    """How long a pod may still open connections to a resolved address after its TTL has expired and
    the last connection to its name has ended, up to 604,800.
    """
    pod_names: int = 896
    """Maximum number of DNS names that are cached for one pod, 14 to 229,376. A change applies only
    to new pods.
    """
    pod_addresses: int = 3072
    """Maximum number of resolved addresses that are cached for one pod, 24 to 786,432. A change
    applies only to new pods.
    """
    pods: int = 256
    """Number of pods that can reach ``dns.pod_names`` and ``dns.pod_addresses`` at the same time, 1
    to 4,096. A pod counts twice if it does so both with and without a DNS rule. It sizes the BPF
    maps, whose memory is allocated on demand.
    """
    visibility: bool = True
    """Show DNS lookups on UDP port 53 and the names of destinations in flows, even for pods without
    a DNS rule. A later DNS rule can adopt these lookups.
    """
    start_process: bool = True
    """Start ``cilia-dns`` as a detached process when the node needs it. The systemd unit, the Helm
    chart and ``compose.yaml`` turn this off and run it separately, so that it outlives the agent's
    cgroup.
    """

    def __post_init__(self) -> None:
        check_range("dns.grace_seconds", self.grace_seconds, 0, 604_800)
        check_range("dns.pod_names", self.pod_names, 14, 229_376)
        check_range("dns.pod_addresses", self.pod_addresses, 24, 786_432)
        check_range("dns.pods", self.pods, 1, 4096)
