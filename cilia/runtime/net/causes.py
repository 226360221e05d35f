"""Describes why a connection failed, in the same words for every server. No I/O."""

import os
import re
import socket
import ssl
from typing import Final

CLOSED: Final = "the server closed the connection"
TLS_ADVICE: Final = "check that both ends use TLS, and that the server trusts this client's certificate"
_GRPC_CAUSES: Final = {
    "connection refused": "connection refused",
    "no route to host": "no route to host",
    "network is unreachable": "network is unreachable",
    "errors resolving|dns resolution failed": "name lookup failed",
    "timed out|timeout|endpoint closing": "timed out",
    # With TLS 1.3 the server's alert follows the handshake, and gRPC calls it corrupt data.
    r"alert_\w*(certificate|unknown_ca)|tsi_data_corrupted": "the server rejects this client's certificate",
    "hostname verification|not in peer certificate": "the server's certificate is not valid for this address",
    "certificate_verify_failed": "the server's certificate has expired or is not trusted",
    "socket closed|reset by peer|broken pipe|wrong_version_number|end of tcp stream": f"{CLOSED}; {TLS_ADVICE}",
}


def describe_failure(error: BaseException) -> str:
    """Return the cause of a failed connection. asyncio's own texts omit it, or are empty."""
    match error:
        case socket.gaierror():
            return f"name lookup failed ({error.strerror})"
        case ssl.SSLCertVerificationError():
            return f"the server's certificate is not valid ({error.verify_message})"
        case ssl.SSLError():
            reason = (getattr(error, "reason", None) or str(error)).lower().replace("_", " ")
            is_rejected = re.search("alert.*(certificate|unknown ca)", reason)
            cause = "the server rejects this client's certificate" if is_rejected else "the TLS handshake failed"
            return f"{cause} ({reason})"
        case TimeoutError():
            return "timed out"
        case OSError(errno=int(number)) if number > 0:
            return os.strerror(number).lower() + (f" ({error.filename})" if error.filename else "")
    # For a name with several addresses, asyncio keeps the error numbers only as text.
    numbers = sorted({int(each) for each in re.findall(r"\[Errno (\d+)\] Connect call failed", str(error))})
    return ", ".join(os.strerror(each).lower() for each in numbers) or str(error) or type(error).__name__


def describe_grpc_failure(details: str) -> str:
    """Return the cause in gRPC's long text about a failed connection. Other texts are unchanged."""
    if not re.match("failed to connect|errors resolving|DNS resolution failed", details):
        return details
    return next((cause for words, cause in _GRPC_CAUSES.items() if re.search(words, details.lower())), details)
