"""DNS messages in the form and wording of Hubble's API and metrics. No I/O."""

from typing import Any, Final

from cilia.contracts.flow_events import DnsDetails

RCODES: Final = {
    0: "No Error",
    1: "Format Error",
    2: "Server Failure",
    3: "Non-Existent Domain",
    4: "Not Implemented",
    5: "Query Refused",
}


def layer7_of(dns: DnsDetails, *, is_answer: bool) -> dict[str, Any]:
    """Return the fields of ``flow.Layer7``."""
    record = {
        "query": _absolute_name(dns.query),
        "ips": dns.ips,
        "ttl": dns.ttl,
        "cnames": [*map(_absolute_name, dns.cnames)],
        "observation_source": "bpf",
        "rcode": dns.rcode,
        "qtypes": [dns.qtype],
        "rrtypes": dns.rrtypes,
    }
    return {"type": "RESPONSE" if is_answer else "REQUEST", "latency_ns": dns.latency_us * 1000, "dns": record}


def summary_of(dns: DnsDetails, *, is_answer: bool) -> str:
    """Return the ``Summary`` of a DNS flow."""
    question = f"Query {_absolute_name(dns.query)} {dns.qtype}"
    if not is_answer:
        return f"DNS {question}"
    ips, cnames = ",".join(dns.ips), ",".join(map(_absolute_name, dns.cnames))
    records = " ".join(filter(None, (ips and f'"{ips}"', cnames and f'CNAMEs: "{cnames}"')))
    result = f"RCode: {RCODES.get(dns.rcode, dns.rcode)}" if dns.rcode else records
    return f"DNS Answer {result} TTL: {dns.ttl} ({question})"


def _absolute_name(name: str) -> str:
    return f"{name.removesuffix('.')}."
