"""Checks the parts of the policy language that differ for a spec with a ``nodeSelector``."""

from typing import Final

from cilia.contracts.host_policy import CONFIRM
from cilia.manifests.documents import Field, Mapping
from cilia.model.policy.engine.rules import Authentication, NamedPort, Policy
from cilia.model.policy.language.ports import cilium_ports

AUTOMATIC, MANUAL = "auto", "manual"
_ONLY_FOR_PODS: Final = "cannot be enforced for nodes"


def check_host_rule(body: Mapping, authentication: Authentication) -> None:
    """Mark the fields of a valid rule that only pods support."""
    if authentication is not Authentication.DISABLED:
        body.require("authentication").mark_unenforced(_ONLY_FOR_PODS)
    for ports in map(Field.mapping, body.listed("toPorts")):
        proxied = (
            ports.inner("rules").get("http"),
            *map(ports.get, ("terminatingTLS", "originatingTLS", "serverNames")),
        )
        for field in proxied:
            if field is not None and field.value != []:
                field.mark_unenforced(_ONLY_FOR_PODS)


def warn_of_named_ports(body: Mapping) -> None:
    """Warn if an ingress rule names a port of the node."""
    for ports in map(Field.mapping, body.listed("toPorts")):
        listed: tuple[object, ...] = ports.read("ports", cilium_ports, ())
        if names := [each.name for each in listed if isinstance(each, NamedPort)]:
            ports.require("ports").warn(f"the port name {names[0]!r} matches nothing, because nodes name no ports")


def check_confirmation(body: Mapping) -> None:
    """Refuse a new object whose annotation CONFIRM is invalid. A stored one counts as manual."""
    value = body.require("metadata").mapping().inner("annotations").get(CONFIRM)
    if value is not None and not value.document.is_stored:
        value.one_of((AUTOMATIC, MANUAL))


def node_selector_paths(policy: Policy) -> tuple[str, ...]:
    """Return the fields of a policy that have no effect while the host firewall is off."""
    return tuple(f"{rule.path.partition('.')[0]}.nodeSelector" for spec in policy.host_specs for rule in spec.rules[:1])
