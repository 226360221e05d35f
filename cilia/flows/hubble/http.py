"""HTTP and TLS flows in the form and wording of Hubble's API. No I/O."""

from typing import Any

from cilia.contracts.flow_events import TLS, HttpDetails


def http_layer7(http: HttpDetails, *, is_response: bool) -> dict[str, Any]:
    """Return the fields of ``flow.Layer7``, which has no record for a TLS connection."""
    if http.layer == TLS:
        return {"type": "REQUEST"}
    record = {
        "code": http.status,
        "method": http.method,
        "url": http.url,
        "protocol": http.protocol,
        "headers": [{"key": name, "value": value} for name, value in http.headers],
    }
    return {"type": "RESPONSE" if is_response else "REQUEST", "latency_ns": http.latency_us * 1000, "http": record}


def http_summary(http: HttpDetails, *, is_response: bool) -> str:
    """Return the ``Summary`` of a flow."""
    if http.layer == TLS:
        return f"TLS {http.server_name or 'without a server name'}"
    request = f"{http.method or '?'} {http.url}{'...' if http.is_truncated else ''}"
    if http.gateway:
        request += f" via {http.route or http.gateway}"
    if is_response:
        return f"{http.protocol} {http.status} {http.latency_us // 1000}ms ({request})"
    return f"{http.protocol or 'HTTP'} {request}"
