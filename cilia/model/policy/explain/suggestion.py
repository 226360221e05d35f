"""Suggests the smallest policy that allows a denied flow, on either its egress or its ingress.

The policy affects no other traffic. It turns default deny off, so it does not isolate the pods that
it selects.
"""

import re
import zlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from cilia.contracts.gateway_labels import GATEWAY_KEY
from cilia.contracts.identities import Reserved, is_reserved
from cilia.contracts.labels import CLUSTER, NAMESPACE, NAMESPACE_LABELS, NODE
from cilia.contracts.layer7 import Layer7Rule, TlsContext
from cilia.contracts.networks import DOCKER_PREFIX
from cilia.contracts.node_addresses import OTHER_VALUE
from cilia.contracts.node_labels import HOSTNAME_LABEL
from cilia.contracts.protocols import PORTLESS, TRANSPORTS, IpProtocol, protocol_name
from cilia.model.policy.engine.clusters import UNNAMED, LocalScope
from cilia.model.policy.engine.rules import ANY_SOURCE, CIDR, RESERVED
from cilia.model.policy.explain.flow_ends import NOT_ALLOCATED, FlowEnd
from cilia.model.policy.explain.names import name_selector
from cilia.model.policy.explain.packet import Packet
from cilia.runtime.text.yaml_writer import write_yaml

_INVALID_NAME_CHARS: Final = re.compile(r"[^a-z0-9]+")


class DnsServer(NamedTuple):
    """Peer and port of a suggested DNS rule. Without a party, the rule is for every server."""

    party: FlowEnd | None
    port: int


def allow_policy(
    subject: FlowEnd,
    peer: FlowEnd,
    packet: Packet,
    *,
    egress: bool,
    home: LocalScope = UNNAMED,
    name: str = "",
    servers: Sequence[DnsServer] = (),
    layer7: Layer7Rule | None = None,
) -> str:
    """Return a policy as YAML; empty where the language can't name the flow.

    Args:
        name: Allow the peer by this DNS name.
        servers: Add DNS rules that allow the queries for ``name`` to these servers.
        layer7: Allow only what this rule allows on the port.
    """
    direction, peers_field = ("egress", "to") if egress else ("ingress", "from")
    peers = ("FQDNs", [name_selector(name)]) if name else _peer_field(subject, peer, home)
    ports = _dns_ports(packet.port, packet.query) if packet.query and egress else _port_fields(packet)
    if peers is None or ports is None or (egress and "?" in packet.query):
        return ""
    if layer7:
        ports["toPorts"][0] |= layer7_fields(layer7)
    kind, values = peers
    rules = [{peers_field + kind: values, **ports}]
    for server in servers:
        if server.party is None:
            rules.append(_dns_ports(server.port, name))
        elif found := _peer_field(subject, server.party, home):
            rules.append({f"to{found[0]}": found[1], **_dns_ports(server.port, name)})
    spec = {
        **_subject_field(subject),
        "enableDefaultDeny": {direction: False},
        direction: rules,
    }
    # The checksum keeps this policy from overwriting the suggestion for another flow.
    metadata = {"name": f"{_policy_name(direction, peer, packet)}-{zlib.crc32(repr(spec).encode()):08x}"}
    if subject.namespace:
        metadata["namespace"] = subject.namespace
    document = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy" if subject.namespace else "CiliumClusterwideNetworkPolicy",
        "metadata": metadata,
        "spec": spec,
    }
    return write_yaml(document)


def layer7_fields(rule: Layer7Rule) -> dict[str, Any]:
    """Return the fields of a ``toPorts`` element for a rule that has no headers."""
    http = [_non_empty(method=each.method, path=each.path, host=each.host) for each in rule.http]
    return _non_empty(
        serverNames=list(rule.server_names),
        terminatingTLS=rule.terminating and _tls_fields(rule.terminating),
        originatingTLS=rule.originating and _tls_fields(rule.originating),
        rules=_non_empty(http=http),
    )


def _tls_fields(context: TlsContext) -> dict[str, Any]:
    return _non_empty(
        secret={"namespace": context.secret.namespace, "name": context.secret.name},
        certificate=context.certificate,
        privateKey=context.private_key,
        trustedCA=context.trusted_ca,
    )


def _non_empty(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _peer_field(subject: FlowEnd, peer: FlowEnd, home: LocalScope) -> tuple[str, list[Any]] | None:
    """Return the kind of field for a peer, and its value."""
    if (RESERVED, "kube-apiserver") in peer.peer.labels:
        return "Entities", ["kube-apiserver"]
    if peer.address is not None:
        return "CIDR", [str(peer.address)]
    if peer.peer.identity != NOT_ALLOCATED and is_reserved(peer.peer.identity):
        return "Entities", [Reserved(peer.peer.identity).label.removeprefix("reserved:")]
    if (RESERVED, "remote-node") in peer.peer.labels:
        own = {key: value for (source, key), value in sorted(peer.peer.labels.items()) if source == NODE}
        own = {key: value for key, value in own.items() if value != OTHER_VALUE}
        return ("Nodes", [{"matchLabels": own}]) if own else ("Entities", ["remote-node"])
    if any(source == CIDR for source, _ in peer.peer.labels):
        return "CIDR", [str(next(iter(peer.peer.prefixes)))]
    if not peer.namespace:  # includes unknown pods: a rule for them would allow their entire cluster
        return None
    selector = _selector_for(peer)
    if peer.namespace != subject.namespace:
        selector.setdefault("matchLabels", {})[f"k8s:{NAMESPACE}"] = peer.namespace
    if cluster := peer.peer.cluster or home.needed_name:
        selector.setdefault("matchLabels", {})[f"k8s:{CLUSTER}"] = cluster
    return "Endpoints", [selector]


def _subject_field(subject: FlowEnd) -> dict[str, Any]:
    if subject.peer.identity == Reserved.HOST.value and (name := subject.peer.labels.get((NODE, HOSTNAME_LABEL))):
        return {"nodeSelector": {"matchLabels": {HOSTNAME_LABEL: name}}}
    return {"endpointSelector": _selector_for(subject)}


def _selector_for(end: FlowEnd) -> dict[str, dict[str, str]]:
    if gateway := end.peer.labels.get(("k8s", GATEWAY_KEY)):  # a reserved label would lift the namespace
        return {"matchLabels": {GATEWAY_KEY: gateway}}
    labels = {}
    for (source, key), value in sorted(end.peer.labels.items()):
        if source == ANY_SOURCE or key in (NAMESPACE, CLUSTER) or key.startswith((NAMESPACE_LABELS, DOCKER_PREFIX)):
            continue
        labels[key if source == "k8s" else f"{source}:{key}"] = value
    return {"matchLabels": labels} if labels else {}


def _dns_ports(port: int, name: str) -> dict[str, Any]:
    """Return a DNS rule. It includes TCP, which resolvers use for large answers."""
    return {"toPorts": [{"ports": [{"port": str(port), "protocol": "ANY"}], "rules": {"dns": [name_selector(name)]}}]}


def _port_fields(packet: Packet) -> dict[str, Any] | None:
    name = protocol_name(packet.protocol)
    if name in TRANSPORTS:
        return {"toPorts": [{"ports": [{"port": str(packet.port), "protocol": name}]}]} if packet.port else None
    if packet.protocol in (IpProtocol.ICMP, IpProtocol.ICMPV6):
        family = "IPv4" if packet.protocol == IpProtocol.ICMP else "IPv6"
        return {"icmps": [{"fields": [{"family": family, "type": packet.port}]}]} if packet.port else None
    portless = next((each for each, number in PORTLESS.items() if number == packet.protocol), None)
    return {"toPorts": [{"ports": [{"port": "0", "protocol": portless}]}]} if portless else None


def _policy_name(direction: str, peer: FlowEnd, packet: Packet) -> str:
    parts = ("allow", peer.name.rpartition("/")[2].lower(), direction, str(packet).lower())
    return "-".join(filter(None, (_INVALID_NAME_CHARS.sub("-", part).strip("-") for part in parts)))[:200].rstrip("-")
