"""Builds the TLS configuration towards clients and backends.

A listener's certificates and CAs are resources of their own (SDS), named after their place in the
listener. So the filter chain stays the same when they change, and keeps its connections.
"""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.gateway_routes import BackendTls
from cilia.contracts.gateways import GatewayListener, ListenerProtocol
from cilia.contracts.layer7 import SecretRef, TlsContext
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, extension
from cilia.envoy.xds.session import SECRET, Key
from cilia.model.http.credentials import BadSecret, terminating_credentials
from services.gateway.resources.encoding import encode

CLIENT_CERTIFICATE: Final = "client"
_VERSIONS: Final = {"tls_minimum_protocol_version": "TLSv1_2", "tls_maximum_protocol_version": "TLSv1_3"}


class KeyPairs:
    """The gateway's secrets, each checked once."""

    def __init__(self) -> None:
        self._usable: dict[str, bytes] = {}
        self._problems: dict[str, str] = {}

    def put(self, name: str, items: dict[str, bytes] | None) -> None:
        """Store or remove a secret."""
        self._usable.pop(name, None)
        self._problems.pop(name, None)
        if not items:
            return
        try:
            pair = terminating_credentials(TlsContext(SecretRef(*name.partition("/")[::2])), {name: items})
        except BadSecret as error:
            self._problems[name] = str(error)
        else:
            fields = {"certificate_chain": {"inline_string": pair.chain}, "private_key": {"inline_string": pair.key}}
            self._usable[name] = encode(SECRET, tls_certificate=fields)

    def problem(self, names: Sequence[str]) -> str:
        """Return why none of the secrets is usable; empty if one is, or if none is named."""
        if any(name in self._usable for name in names):
            return ""
        return "; ".join(self._problems.get(name, f"secret {name} is missing") for name in names)

    def resources(self, owner: str, names: Sequence[str]) -> dict[Key, bytes]:
        """Return one resource for each secret. A usable secret stands in for an unusable one."""
        spare = next((self._usable[name] for name in names if name in self._usable), None)
        return {
            (SECRET, f"{owner}/{index}"): encode(SECRET, name=f"{owner}/{index}") + self._usable.get(name, spare)
            for index, name in enumerate(names)
            if spare
        }


def client_authorities(owner: str, listener: GatewayListener) -> dict[Key, bytes]:
    """Return the resource with which a listener verifies clients, if it does."""
    if not listener.client_authorities or not listener.certificates:
        return {}
    context = {
        "trusted_ca": {"inline_string": listener.client_authorities},
        "trust_chain_verification": "ACCEPT_UNTRUSTED" if listener.allows_unverified_clients else "VERIFY_TRUST_CHAIN",
    }
    return {(SECRET, f"{owner}/ca"): encode(SECRET, name=f"{owner}/ca", validation_context=context)}


def verifies_clients(listener: GatewayListener) -> bool:
    """Return True if every client of a listener has a valid certificate."""
    return bool(listener.client_authorities) and not listener.allows_unverified_clients


def terminate(owner: str, listener: GatewayListener) -> Message:
    """Return the transport socket of a listener."""
    common: Message = {
        "tls_params": _VERSIONS,
        "tls_certificate_sds_secret_configs": [_refer(owner, index) for index in range(len(listener.certificates))],
        "alpn_protocols": ["h2", "http/1.1"] if listener.protocol is ListenerProtocol.HTTPS else [],
    }
    if listener.client_authorities:
        common["validation_context_sds_secret_config"] = _refer(owner, "ca")
    return extension(
        "transport_sockets.tls.v3.DownstreamTlsContext",
        common_tls_context=common,
        require_client_certificate=verifies_clients(listener),
    )


def originate(tls: BackendTls, *, system_authorities: str, is_mutual: bool) -> Message:
    """Return the transport socket of a cluster."""
    names = [("DNS", each) for each in tls.dns_names] + [("URI", each) for each in tls.uris]
    validation = {
        "trusted_ca": {"inline_string": tls.authorities} if tls.authorities else {"filename": system_authorities},
        "match_typed_subject_alt_names": [
            {"san_type": kind, "matcher": {"exact": name}} for kind, name in names or [("DNS", tls.server_name)]
        ],
    }
    common = {
        "tls_params": _VERSIONS,
        "validation_context": validation,
        "tls_certificate_sds_secret_configs": [_refer(CLIENT_CERTIFICATE, 0)] if is_mutual else [],
    }
    return extension("transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=common, sni=tls.server_name)


def _refer(owner: str, place: int | str) -> Message:
    return {"name": f"{owner}/{place}", "sds_config": FROM_SUPERVISOR}
