"""Converts the options of Cilium's DNS proxy to the agent's settings ``dns.*``."""

import re
from math import ceil
from typing import Final

from cilia.contracts.migration import Support
from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import matching, number, one_of

DEFAULT_GRACE_SECONDS: Final = 60
MAX_GRACE_SECONDS: Final = 604_800
_UNITS: Final = {"h": 3600, "ms": 0.001, "m": 60, "s": 1}
_DURATION_PART: Final = r"(\d{1,9}(?:\.\d+)?)(h|ms|m|s)"


def convert_dns(to: Conversion) -> None:
    """Convert the response to denied queries, and the options that extend an address's lifetime."""
    key = "dnsProxy.dnsRejectResponseCode"
    if code := to.read(key, one_of("refused", "nameerror"), ""):
        to.write("agent.settings.dns.denial", "refused" if code == "refused" else "nxdomain", key)
    readers = {"dnsProxy.minTtl": number(0, 1 << 31), "dnsProxy.idleConnectionGracePeriod": read_seconds}
    given = {key: to.read(key, reader, 0) for key, reader in readers.items()}
    grace = min(max(DEFAULT_GRACE_SECONDS, *given.values()), MAX_GRACE_SECONDS)
    if grace != DEFAULT_GRACE_SECONDS:
        to.write("agent.settings.dns.grace_seconds", grace)
    detail = f"an address allows new connections for its TTL plus dns.grace_seconds ({grace}), and while it is in use"
    for key in filter(given.get, given):
        to.report(key, Support.DIFFERENT, detail)
    to.accept(detail, *given)


def read_seconds(value: Value) -> int:
    """Return a Go duration in whole seconds, rounded up."""
    text = matching(rf"0|({_DURATION_PART})+", "a duration, such as 1m30s")(value)
    return ceil(sum(float(amount) * _UNITS[unit] for amount, unit in re.findall(_DURATION_PART, text)))
