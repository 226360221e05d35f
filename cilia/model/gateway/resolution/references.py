"""Resolves references to secrets, CA certificates and namespaces, and checks ReferenceGrants."""

from collections.abc import Iterable

from cilia.contracts.announcements import selects
from cilia.contracts.labels import NAME_OF_NAMESPACE
from cilia.contracts.names import is_subdomain
from cilia.model.gateway.objects import GROUP, ConfigMap, GatewayObject, Namespace, Reference
from cilia.model.gateway.resolution.conditions import Fault, fault_if
from cilia.model.gateway.resolution.state import State


def check_grant(state: State, user: GatewayObject, target: Reference) -> Fault | None:
    """Check that an object may refer to another."""
    if target.namespace == user.namespace:
        return None
    grants = state.grants.get((target.namespace, Reference(GROUP, user.kind, user.namespace)))
    if any(each[:2] == target[:2] and each.name in ("", target.name) for grant in grants for each in grant.targets):
        return None
    return Fault("RefNotPermitted", f"no ReferenceGrant allows {target} for {user.kind}s of {user.namespace}")


def selects_namespace(state: State, selector: str | None, name: str) -> bool:
    """Return True if a selector matches a namespace. Each has its name as a label."""
    if not selector:
        return selector is not None
    found = state.find(Namespace, "", name)
    return selects(selector, dict(found.labels if found else ()) | {NAME_OF_NAMESPACE: name})


def check_certificate(state: State, gateway: str, user: GatewayObject, target: Reference, reason: str) -> Fault | None:
    """Check a reference to a certificate. If it is permitted, the gateway may read the secret."""
    if fault := check_grant(state, user, target):
        return fault
    if target[:2] != ("", "Secret"):
        return Fault(reason, f"{target} is not a Secret")
    if not is_subdomain(target.name):
        return Fault(reason, f"{target.name!r} is not a valid name of a Secret")
    state.wanted_secrets.add(gateway, target.target)
    return fault_if(reason, describe_unusable(state, target.target))


def describe_unusable(state: State, secret: str) -> str:
    """Return why a secret has no usable certificate, or the empty string."""
    facts = state.secrets.get(secret)
    problem = "does not exist" if facts is None else facts.problem
    return problem and f"Secret {secret} {problem}"


def find_authorities(
    state: State, user: GatewayObject, targets: Iterable[Reference], wrong_kind: str
) -> tuple[str, Fault | None]:
    """Return the certificates of the valid references, and the fault of the first invalid one."""
    texts, faults = [], []
    for target in targets:
        if target[:2] != ("", "ConfigMap"):
            faults.append(Fault(wrong_kind, f"{target} is not a ConfigMap"))
        elif fault := check_grant(state, user, target):
            faults.append(fault)
        elif (found := state.find(ConfigMap, target.namespace, target.name)) is None:
            faults.append(Fault("InvalidCACertificateRef", f"{target} does not exist, or has no key ca.crt"))
        elif found.problem:
            faults.append(Fault("InvalidCACertificateRef", f"{target}: {found.problem}"))
        else:
            texts.append(found.authorities)
    return "".join(texts), next(iter(faults), None)
