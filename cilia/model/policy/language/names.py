"""Parses ``toFQDNs`` and DNS rules."""

import re
from typing import Final

from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.manifests.documents import Field, Mapping, read_each
from cilia.model.dns.patterns import normalize_pattern
from cilia.model.policy.engine.rules import Ports
from cilia.model.policy.language.ports import protocol_name

_NAME_RE: Final = re.compile(r"[-_a-zA-Z0-9.]{1,255}")
_PATTERN: Final = re.compile(r"[-_a-zA-Z0-9.*]{1,255}")


def read_patterns(at: Field) -> tuple[str, ...]:
    """Read ``toFQDNs`` or ``rules.dns`` as distinct, normalized patterns."""
    return tuple(dict.fromkeys(read_each(at.items(), _read_pattern)))


def _read_pattern(at: Field) -> str:
    body = at.mapping().only("matchName", "matchPattern")
    name, pattern = body.get("matchName"), body.get("matchPattern")
    if (name is None) == (pattern is None):
        at.refuse("needs exactly one of matchName and matchPattern")
    if name is not None and not _NAME_RE.fullmatch(name.text()):
        name.refuse("is not a valid DNS name" + ("; use matchPattern for wildcards" if "*" in name.text() else ""))
    if pattern is not None and not _PATTERN.fullmatch(pattern.text()):
        pattern.refuse("is not a valid DNS name pattern")
    return normalize_pattern((name or body.require("matchPattern")).text())


def read_dns_rule(body: Mapping, ports: Ports, *, has_fqdns: bool) -> tuple[Ports, tuple[str, ...]]:
    """Return the ports that an element of ``toPorts`` opens, and the patterns of its DNS rule.

    As in Cilium, ``rules: {}`` and ``dns: []`` are not DNS rules. In a DNS rule, the protocol ANY
    means UDP and TCP. A rule that cannot work is marked as unenforced instead of being refused,
    because stored policies may have one.

    Args:
        ports: The element's ``ports``.
        has_fqdns: The peers of the rule are ``toFQDNs``.
    """
    rules = body.get("rules")
    if rules is None or rules.mapping().read("http", Field.items, None):
        return ports, ()
    patterns: tuple[str, ...] = rules.mapping().read("dns", read_patterns, ())
    if not ports:
        rules.mark_unenforced('cannot be enforced without ports, such as {port: "53", protocol: ANY}')
    elif not patterns:
        return ports, ()
    elif has_fqdns:
        rules.mark_unenforced("cannot be enforced under toFQDNs; move it to a rule that selects the DNS server")
    elif any(protocol_name(item) not in ("ANY", "UDP", "TCP") for item in body.require("ports").items()):
        rules.mark_unenforced("DNS rules are enforced on UDP and TCP only")
    return tuple(port for port in ports if port.protocol in DNS_PROTOCOLS), patterns
