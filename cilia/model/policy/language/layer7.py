"""Validates the structure of ``fromGroups``, ``toGroups`` and the L7 fields of ``toPorts``.

These checks must never get stricter, because policies that are already stored would become invalid.
"""

from typing import Final

from cilia.manifests.documents import Field, Mapping
from cilia.model.policy.language.expressions import check_syntax
from cilia.model.policy.language.ports import port_text

FIELDS: Final = ("rules", "terminatingTLS", "originatingTLS", "serverNames", "listener")
_MISMATCH_ACTIONS: Final = ("LOG", "ADD", "DELETE", "REPLACE")


def check_group(at: Field) -> None:
    """Check an element of ``fromGroups`` or ``toGroups``."""
    aws = at.mapping().only("aws").require("aws")
    aws.mapping().only("labels", "securityGroupsIds", "securityGroupsNames", "region")


def check_port_rule(body: Mapping, *, egress: bool) -> None:
    """Validate the fields of a ``toPorts`` element other than ``ports``."""
    rules, listener, names = body.get("rules"), body.get("listener"), body.get("serverNames")
    if rules is not None:
        _check_rules(body, rules, egress=egress)
    has_rules = rules is not None and any(each.items() for _, each in rules.mapping())
    if listener is not None:
        _check_listener(listener, has_rules=has_rules)
    if names is not None:
        _check_server_names(names, has_rules=has_rules, terminated="terminatingTLS" in body)
    for name in ("terminatingTLS", "originatingTLS"):
        body.read(name, _check_tls, None)
    if listener is not None:
        listener.mark_unenforced()


def _check_rules(body: Mapping, rules: Field, *, egress: bool) -> None:
    kinds = rules.mapping().only("http", "dns", "kafka", "l7proto", "l7")
    for name in ("kafka", "l7proto", "l7"):
        if (item := kinds.get(name)) is not None:
            item.refuse("is no longer supported")
    http, dns = kinds.get("http"), kinds.get("dns")
    if http is not None and dns is not None:
        dns.refuse("cannot be combined with http on the same ports")
    for item in kinds.listed("http"):
        _check_http(item)
    if dns is not None and dns.items() and not egress:
        dns.refuse("DNS rules are for egress only")
    ports = body.get("ports") if any(each.items() for _, each in kinds) else None  # an empty list is no rule
    for item in ports.items() if ports is not None else ():
        _check_l7_port(item.mapping(), is_dns=dns is not None)


def _check_l7_port(port: Mapping, *, is_dns: bool) -> None:
    number, end, protocol = port.require("port"), port.get("endPort"), port.get("protocol")
    if port_text(number) in ("", "0"):
        number.refuse("L7 rules need a port")
    name = protocol.text().upper() if protocol is not None else "ANY"
    if not is_dns and name != "TCP":
        (protocol or number).refuse(f"HTTP rules apply to TCP only, not {name}")
    # Cilium accepts any range of one port, but the CRD's schema cannot compare two fields.
    if is_dns and end is not None and (last := end.integer(0, 65_535)) and (port_text(number), last) != ("53", 53):
        end.refuse("DNS rules do not support port ranges")


def _check_http(at: Field) -> None:
    body = at.mapping().only("path", "method", "host", "headers", "headerMatches")
    for name in ("path", "method", "host"):
        body.read(name, check_syntax, None)
    for item in body.listed("headers"):
        item.text()
    for item in body.listed("headerMatches"):
        fields = item.mapping().only("name", "value", "secret", "mismatch")
        fields.require("name").text()
        if (mismatch := fields.get("mismatch")) is not None:
            mismatch.one_of(_MISMATCH_ACTIONS)


def _check_listener(at: Field, *, has_rules: bool) -> None:
    if has_rules:
        at.refuse("cannot be combined with L7 rules")
    body = at.mapping().only("envoyConfig", "name", "priority")
    body.require("name").text()
    config = body.require("envoyConfig").mapping().only("kind", "name")
    config.require("name").text()
    if (kind := config.get("kind")) is not None:
        kind.one_of(("CiliumEnvoyConfig", "CiliumClusterwideEnvoyConfig"))
    if (priority := body.get("priority")) is not None:
        priority.integer(1, 100)


def _check_server_names(at: Field, *, has_rules: bool, terminated: bool) -> None:
    for item in at.items():
        if not item.text():
            item.refuse("must not be empty")
    if at.items() and has_rules and not terminated:
        at.refuse("cannot be combined with L7 rules without terminatingTLS")


def _check_tls(at: Field) -> None:
    body = at.mapping().only("secret", "trustedCA", "certificate", "privateKey")
    secret = body.require("secret").mapping().only("name", "namespace")
    secret.require("name").text()
