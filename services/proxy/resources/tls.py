"""Builds Envoy's configuration for terminating and originating TLS, and the regular expressions
that match server names (SNI).
"""

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final

from cilia.contracts.layer7 import TlsContext
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, digest, extension
from cilia.envoy.xds.session import SECRET
from cilia.model.dns.patterns import EVERY_NAME, SUBDOMAINS
from cilia.model.http.credentials import Credentials, originating_credentials, terminating_credentials
from services.proxy.resources.translation import Translation

CONNECTION_STATE: Final = "cilia.connection"
"""Filter state on listeners with TLS rules: ``<digest of terminatingTLS>/<server name>``."""
_PROTOCOLS: Final = ["http/1.1", "h2"]
"""The server gets the client's protocol and may lack HTTP/2, so HTTP/1.1 is preferred."""


def name_expression(patterns: Iterable[str]) -> str:
    """Return RE2 for the server names that match any of the normalised patterns."""

    def translate(pattern: str) -> str:
        if pattern == EVERY_NAME:
            return ".+"
        labels = r"[-_a-z0-9.]*\." if pattern.startswith(SUBDOMAINS) else ""
        return labels + "[-_a-z0-9]*".join(map(re.escape, pattern.removeprefix(SUBDOMAINS).split("*")))

    # Envoy converts the client's name to lower case.
    return rf"(?:{'|'.join(map(translate, patterns))})\.?"


def connection_expression(contexts: Iterable[TlsContext | None], server_names: Sequence[str]) -> str:
    """Return RE2 for CONNECTION_STATE. An empty argument matches every connection."""
    terminating = "|".join(sorted(map(digest, contexts))) or "[^/]*"
    return f"(?:{terminating})/{name_expression(server_names) if server_names else '.*'}"


def terminate(translation: Translation, context: TlsContext, *, is_http: bool) -> Message:
    """Return the transport socket of a filter chain, and add its secrets. Raises BadSecret."""
    common = _common_context(translation, context, terminating_credentials(context, translation.secrets))
    return extension(
        "transport_sockets.tls.v3.DownstreamTlsContext",
        common_tls_context=common | {"alpn_protocols": _PROTOCOLS if is_http else []},
        require_client_certificate=bool(context.trusted_ca),
    )


def originate(translation: Translation, context: TlsContext) -> Message:
    """Return the transport socket of a cluster, and add its secrets. Raises BadSecret."""
    common = _common_context(translation, context, originating_credentials(context, translation.secrets))
    # A resumed session would skip the check of the server's name.
    return extension("transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=common, max_session_keys=0)


def _common_context(translation: Translation, context: TlsContext, credentials: Credentials) -> Message:
    def refer(kind: str, **items: str) -> Message:
        sources = {item: {"inline_string": text} for item, text in items.items()}
        name = translation.add(SECRET, {"name": translation.name(kind, context), kind: sources})
        return {"name": name, "sds_config": FROM_SUPERVISOR}

    common: Message = {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}}
    if credentials.key:
        pair = refer("tls_certificate", certificate_chain=credentials.chain, private_key=credentials.key)
        common["tls_certificate_sds_secret_configs"] = [pair]
    if credentials.authorities:
        common["validation_context_sds_secret_config"] = refer("validation_context", trusted_ca=credentials.authorities)
    if credentials.expires and credentials.expires < datetime.now(UTC):
        translation.problems.add(f"the certificate in secret {context.secret} has expired; replace it")
    return common
