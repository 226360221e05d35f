"""Judges the Gateways, routes and Ingresses of Cilium's classes with Cilia's own resolver."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from cilia.contracts.gateway_labels import GATEWAY_KEY, INGRESS, is_gateway_id, replica_labels
from cilia.contracts.gateways import CONTROLLER_NAME, GatewayKey, GatewayListener, GatewayObjectStatus, GatewayPart
from cilia.contracts.identities import FIRST_ALLOCATED, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.kinds import KINDS
from cilia.contracts.labels import DEFAULT_SOURCE, NAME_OF_NAMESPACE, NAMESPACE_LABELS
from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.fields import child, is_object, list_at, mapping_at, source_of, subject_of, text_at
from cilia.migration.gateway_flows import GatewayFlows
from cilia.migration.kinds import group_of
from cilia.migration.parsed import parse_valid
from cilia.migration.services import check_service, list_services
from cilia.migration.variables import describe_unresolved
from cilia.migration.workloads import Workloads
from cilia.model.balancing.parse import parse_object
from cilia.model.gateway import objects as gateway
from cilia.model.gateway.inputs import (
    CLASS_NAME,
    INGRESS_CONTROLLER,
    GatewaySettings,
    PortFacts,
    SecretFacts,
    ServiceFacts,
)
from cilia.model.gateway.resolver import Resolver
from cilia.model.policy.engine.gateway_egress import names_gateway
from cilia.model.policy.engine.rules import Policy, PortRange, Rule, Selector, Spec
from cilia.model.policy.engine.selectors import Peer, excludes_pods, make_peer, selects, tests_only_cluster
from cilia.model.policy.language import parse as policies

_Verdict = tuple[Support, str]
_SWITCHES: Final = {"gateway": "gatewayAPI", "ingress": "ingressController"}
_UNSEEN_GATEWAY: Final = "cilia-gateways/cilium-ingress"
"""Stands for the gateways of a cluster whose files have none."""
_CILIUM_GATEWAY: Final = make_peer(Identity(Reserved.INGRESS), frozenset({INGRESS}))
_DNS_PORT: Final = 53


def is_gateway_object(at: Field) -> bool:
    """Return True for an object of Gateway API or Ingress, whichever controller serves it."""
    kind = KINDS.get(text_at(at, "kind"))
    return kind is not None and bool(kind.feature and kind.group) and kind.group == group_of(at)


def check_gateways(
    objects: Sequence[Field], values: Mapping[str, Any], workloads: Workloads
) -> Iterator[MigrationFinding]:
    """Yield the findings. No Secret is read, so each counts as a usable certificate.

    Args:
        values: Cilia's converted Helm values; empty if Cilium's are unknown.
    """
    judge = _Judge(objects, values)
    for at in filter(is_gateway_object, objects):
        for support, detail in dict.fromkeys(judge.check(at)):
            yield MigrationFinding(support, subject_of(at), detail, source_of(at))
    gateways = judge.gateways or ([_UNSEEN_GATEWAY] if values.keys() & _SWITCHES.values() else [])
    found = [*parse_valid(objects, policies.KINDS, policies.parse_object)] if gateways else []
    if not found:
        return
    services = [spec for _, spec in list_services(objects)]
    changes = GatewayFlows([each.policy for _, each in found], services, workloads).find_changes(judge.parts)
    for at, parsed in found:
        for detail in filter(None, (changes.get(parsed.key), describe_unreadable_https(parsed.policy, judge.parts))):
            yield MigrationFinding(Support.UNSUPPORTED, subject_of(at), detail, source_of(at))
        for detail in describe_gateway_differences(parsed.policy, gateways):
            yield MigrationFinding(Support.DIFFERENT, subject_of(at), detail, source_of(at))


class _Judge:
    """The resolver, loaded as Cilia's chart and the cluster's objects would load it."""

    def __init__(self, objects: Sequence[Field], values: Mapping[str, Any]) -> None:
        self._values, ingress = values, values.get("ingressController", {})
        self._restricted = next(map(subject_of, filter(_restricts_announcing_nodes, objects)), "")
        self._services = {_name_of(at): at for at in objects if is_object(at, "Service") and not group_of(at)}
        self._resolver = resolver = Resolver(_read_settings(ingress), self._find_service, lambda _: SecretFacts())
        if values.get("gatewayAPI", {}).get("gatewayClass", {}).get("create") != "false":
            resolver.put(gateway.GatewayClass(name=CLASS_NAME, controller=CONTROLLER_NAME, is_imported=True))
        is_default = ingress.get("default", False)
        resolver.put(
            gateway.IngressClass(
                name=CLASS_NAME, controller=INGRESS_CONTROLLER, is_default=is_default, is_imported=True
            )
        )
        for _, parsed in parse_valid(objects, {name for name, kind in KINDS.items() if kind.feature}, parse_object):
            spec: object = parsed.spec
            if isinstance(spec, gateway.GatewayObject):
                resolver.put(spec)
        resolver.flush()
        self.gateways, self.parts = [*resolver.workloads], resolver.parts

    def check(self, at: Field) -> Iterator[_Verdict]:
        """Yield the verdicts on an object, and none if it belongs to another controller."""
        try:
            key = parse_object(at, "default").spec.key
        except BadPolicy as error:
            if self._may_be_ours(at):
                yield Support.UNKNOWN, f"not checked: {describe_unresolved(error.value) or error.without_place}"
            return
        status, switch = self._resolver.statuses.get(key), _SWITCHES[KINDS[text_at(at, "kind")].feature]
        verdicts = [*self._check_parents(at)]
        if status is not None:
            verdicts += (*self._read_status(status), *self._check_own_service(at, status))
            if self._values and switch not in self._values:
                yield Support.DIFFERENT, f"it is not served, because {switch}.enabled is off in Cilium's values"
        elif _class_of(at) and self._may_be_ours(at):
            verdicts.append((Support.UNKNOWN, f"not checked: the class {_class_of(at)} was not found"))
        elif is_object(at, "ReferenceGrant") and self._resolver.workloads:
            verdicts += ((Support.UNSUPPORTED, each) for each in self._resolver.objects[key].describe_ineffective())
        if (verdicts or status) and (advice := describe_unresolved(child(at, "spec").value)):
            verdicts = [(Support.UNKNOWN, f"not checked: {advice}")]
        yield from verdicts if verdicts or status is None else [(Support.UNCHANGED, "it is supported")]

    def _may_be_ours(self, at: Field) -> bool:
        if not (name := _class_of(at)):
            return any(self._check_parents(at)) or any(key in self._resolver.statuses for key in _parents_of(at))
        found = self._resolver.objects.get(f"{text_at(at, 'kind')}Class//{name}")
        if isinstance(found, gateway.GatewayClass | gateway.IngressClass):
            return found.controller in (CONTROLLER_NAME, INGRESS_CONTROLLER)
        return CLASS_NAME in name or bool(describe_unresolved(name))

    def _check_parents(self, at: Field) -> Iterator[_Verdict]:
        for key in _parents_of(at) if not self._values or "gatewayAPI" in self._values else ():
            name = key.replace("/", " ", 1)
            if key.startswith("Service/"):
                yield Support.UNSUPPORTED, f"its parent {name} is balanced without it, because Cilia is no service mesh"
            elif key not in self._resolver.objects:
                yield Support.UNKNOWN, f"not checked: its parent {name} was not found"

    def _read_status(self, status: GatewayObjectStatus) -> Iterator[_Verdict]:
        groups = [("", status.conditions), *(("", each.conditions) for each in status.parents)]
        for prefix, conditions in (
            *groups,
            *((f"listener {each.name}: ", each.conditions) for each in status.listeners),
        ):
            for each in (each for each in conditions if each.is_problem and each.type != "Programmed"):
                name = each.message.removeprefix("Service ").partition(" ")[0]
                if each.reason == "BackendNotFound" and name not in self._services:
                    yield Support.UNKNOWN, f"not fully checked: its backend, the Service {name}, was not found"
                else:
                    yield Support.UNSUPPORTED, f"{prefix}{each.reason}: {each.message}"
        yield from ((Support.UNSUPPORTED, each) for each in status.warnings)

    def _check_own_service(self, at: Field, status: GatewayObjectStatus) -> Iterator[_Verdict]:
        """Check the Service that Cilia would create, which inherits annotations and a class."""
        names = status.gateways if text_at(at, "kind") in ("Gateway", "Ingress") else ()
        for workload in filter(None, map(self._resolver.workloads.get, names)):
            for service in read_documents(workload.service, source_of(at)):
                service.document.is_imported = True
                yield from self._check_local_policy(service)
                try:
                    found = [(support, detail) for support, detail, _ in check_service(service)]
                except BadPolicy as error:
                    advice = describe_unresolved(error.value)
                    found = [(Support.UNKNOWN, advice) if advice else (Support.UNSUPPORTED, error.without_place)]
                yield from (
                    (support, f"its Service: {text}") for support, text in found if support is not Support.UNCHANGED
                )

    def _check_local_policy(self, service: Field) -> Iterator[_Verdict]:
        """Report what ``Local`` breaks. Cilium's gateways run on every node, so it cannot there."""
        kind, policy = text_at(service, "spec", "type"), text_at(service, "spec", "externalTrafficPolicy")
        if (kind, policy) == ("NodePort", "Local"):
            advice = "run one on each node that clients use, or set gatewayAPI.externalTrafficPolicy: Cluster"
            yield Support.UNSUPPORTED, f"only the nodes with one of its pods serve its NodePorts; {advice}"
        if (kind, policy) != ("LoadBalancer", "Local"):
            return
        if self._restricted:
            advice = "place its pods there with gateways.nodeSelector and gateways.tolerations"
            yield Support.UNSUPPORTED, f"{self._restricted} announces it only from selected nodes that run it; {advice}"
        if any(key.endswith("sharing-key") for key in mapping_at(service, "metadata", "annotations")):
            advice = "give it its own, or set gatewayAPI.externalTrafficPolicy: Cluster"
            yield Support.UNSUPPORTED, f"with the traffic policy Local, it cannot share an address; {advice}"

    def _find_service(self, name: str) -> ServiceFacts | None:
        if (at := self._services.get(name)) is None or text_at(at, "spec", "type") == "ExternalName":
            return None
        return ServiceFacts(
            tuple(
                PortFacts(port, text_at(each, "name"), text_at(each, "protocol") or "TCP", text_at(each, "appProtocol"))
                for each in list_at(at, "spec", "ports")
                if isinstance(port := child(each, "port").value, int)
            )
        )


def _restricts_announcing_nodes(at: Field) -> bool:
    if text_at(at, "kind") not in ("CiliumBGPClusterConfig", "CiliumL2AnnouncementPolicy"):
        return False
    selector = child(at, "spec", "nodeSelector")
    keys = {
        *mapping_at(selector, "matchLabels"),
        *(text_at(each, "key") for each in list_at(selector, "matchExpressions")),
    }
    return bool(keys - {"kubernetes.io/os"})


def _read_settings(ingress: Mapping[str, Any]) -> GatewaySettings:
    secret, service = ingress.get("defaultSecretName", ""), ingress.get("service", {})
    return GatewaySettings(
        ingress_mode=ingress.get("loadbalancerMode", "dedicated"),
        is_default_ingress_class=ingress.get("default", False),
        forces_https=ingress.get("enforceHttps", True),
        default_secret=secret and f"{ingress['defaultSecretNamespace']}/{secret}",
        shared_service_type=service.get("type", "LoadBalancer"),
        shared_service_class=service.get("loadBalancerClass", ""),
        shared_annotations=tuple(service.get("annotations", {}).items()),
    )


def _name_of(at: Field) -> str:
    return f"{text_at(at, 'metadata', 'namespace') or 'default'}/{text_at(at, 'metadata', 'name')}"


def _class_of(at: Field) -> str:
    legacy = text_at(at, "metadata", "annotations", "kubernetes.io/ingress.class")
    return text_at(at, "spec", "gatewayClassName") or legacy or text_at(at, "spec", "ingressClassName")


def _parents_of(at: Field) -> Iterator[str]:
    own = text_at(at, "metadata", "namespace") or "default"
    for each in (*list_at(at, "spec", "parentRefs"), child(at, "spec", "parentRef")):
        if name := text_at(each, "name"):
            yield f"{text_at(each, 'kind') or 'Gateway'}/{text_at(each, 'namespace') or own}/{name}"


# Finds the rules whose effect on gateways differs from Cilium's (docs/guides/gateway-policy.md).
#
# Cilium's Envoy evaluates the gateway's ingress policy against the chosen backend. Here a
# request is two connections, and a gateway is also a pod of its namespace.


def describe_gateway_differences(policy: Policy, gateways: Collection[str]) -> list[str]:
    """Return how a policy treats some gateways, given by ID, differently than in Cilium."""
    replicas = {each: _replica_of(each) for each in sorted(gateways) if is_gateway_id(each)}
    texts: list[str] = []
    for spec in policy.specs if replicas else ():
        texts += _check_subject(spec)
        texts += _check_client(spec, replicas.values())
        for rule in spec.rules:
            matched = [name for name, replica in replicas.items() if _may_match(rule, replica)]
            if rule.egress and not rule.deny:
                continue  # the backend decides, as in Cilium
            if matched and not any(selects(each, _CILIUM_GATEWAY) for each in rule.peers or ()) and rule.peers:
                verb = "deny" if rule.deny else "allow"
                texts.append(f"{rule.path} can also {verb} the gateway {matched[0]}, as a pod of its namespace")
    return list(dict.fromkeys(texts))


def describe_unreadable_https(policy: Policy, parts: Mapping[GatewayKey, GatewayPart]) -> str:
    """Describe a gateway's ingress rule that expects HTTP on the port of an HTTPS listener."""
    rules = (rule for spec in policy.specs if selects(spec.subject, _CILIUM_GATEWAY) for rule in spec.rules)
    for rule in (each for each in rules if not each.egress and each.layer7 and each.layer7.http):
        ranges = [each for each in rule.ports or () if isinstance(each, PortRange)]
        for key, part in parts.items():
            port = part.value.port if isinstance(part.value, GatewayListener) and part.value.certificates else -1
            if any(each.first <= port <= each.last for each in ranges):
                return f"{rule.path} blocks HTTPS on port {port} of {key.gateway}; move its HTTP rules to egress"
    return ""


def _check_subject(spec: Spec) -> Iterator[str]:
    for rule in spec.rules if selects(spec.subject, _CILIUM_GATEWAY) else ():
        if not rule.egress and rule.ports and not _is_for_dns(rule):
            yield f"on a gateway, the ports of {rule.path} mean those of its listeners, not of its backends"
        if not rule.egress and rule.layer7:
            yield f"on a gateway, {rule.path} cannot read HTTPS requests; move its HTTP rules to egress"


def _check_client(spec: Spec, replicas: Collection[Peer]) -> Iterator[str]:
    if excludes_pods(spec.subject):
        return
    allows = [rule for rule in spec.rules if rule.egress and not rule.deny]
    is_unlimited = any(rule.ports is None and _names_all_pods(rule) for rule in allows)
    for rule in allows if not is_unlimited else ():
        if not _is_for_dns(rule) and any(_may_name(rule, each) for each in replicas):
            yield f"{rule.path} names a gateway, so its pods can use all routes on those ports, unless egressDeny applies"


def _may_name(rule: Rule, replica: Peer) -> bool:
    if rule.services:
        return any(each.name == replica.labels[DEFAULT_SOURCE, GATEWAY_KEY] for each in rule.services)
    return names_gateway(replace(rule, peers=tuple(map(_with_known_labels, rule.peers or ()))), replica)


def _names_all_pods(rule: Rule) -> bool:
    return rule.peers is None or any(map(tests_only_cluster, rule.peers))


def _is_for_dns(rule: Rule) -> bool:
    return bool(rule.ports) and all(each == PortRange(each.protocol, _DNS_PORT, _DNS_PORT) for each in rule.ports or ())


def _may_match(rule: Rule, replica: Peer) -> bool:
    if _is_for_dns(rule):
        return False
    name = replica.labels[DEFAULT_SOURCE, GATEWAY_KEY]
    if rule.peers is None or any(each.name == name for each in rule.services):
        return True
    return any(selects(_with_known_labels(each), replica) for each in rule.peers)


def _with_known_labels(selector: Selector) -> Selector:
    """Drop the requirements on a namespace's labels other than its name, which files may lack."""
    name = NAMESPACE_LABELS + NAME_OF_NAMESPACE
    known = (each for each in selector.requirements if each.key == name or not each.key.startswith(NAMESPACE_LABELS))
    return replace(selector, requirements=tuple(known))


@lru_cache(maxsize=1024)
def _replica_of(gateway: str) -> Peer:
    return make_peer(Identity(FIRST_ALLOCATED), replica_labels(gateway))
