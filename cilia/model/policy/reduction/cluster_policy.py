"""Reduces a ClusterNetworkPolicy. Each rule keeps its position, because the first match decides.

An Accept is made stricter by matching nothing, and a Deny or Pass by denying more. A Pass cannot be
left out, because a later Accept could then match its traffic.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import partial
from typing import Final

from cilia.manifests.documents import Value, join_path
from cilia.model.policy.language import cluster_policy
from cilia.model.policy.language.cluster_policy import PEER_FIELDS
from cilia.model.policy.language.selectors import kubernetes_key
from cilia.model.policy.reduction.denials import cover_prefixes
from cilia.model.policy.reduction.rules import FORM_COUNT, Form
from cilia.model.policy.reduction.selectors import widen_selector
from cilia.model.policy.reduction.values import Body, elements_of, errors_of, fields_of

_ALL_PODS: Final[Body] = {"namespaces": {}}
_FIRST_IN_ORDER: Final = (("tier", cluster_policy.read_tier, "Admin"), ("priority", cluster_policy.read_priority, 0))


@dataclass(slots=True)
class TieredOutline:
    """The fields of a spec that are always stored, and each rule's direction and forms."""

    frame: Body = field(default_factory=dict)
    rules: list[tuple[str, list[Form]]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    knows_pods: bool = True
    """False if no part of the subject is valid."""

    def write(self, chosen: Iterator[Form]) -> Body:
        """Return the spec, taking one form for each rule."""
        sections: dict[str, list[Value]] = {}
        for (direction, _), form in zip(self.rules, chosen, strict=False):
            sections.setdefault(direction, []).extend(form.allows + form.denies)
        return {**self.frame, **sections}


def outline_tiered(body: Body, outside: Body, *, may_allow: bool = True) -> TieredOutline:
    """Reduce a spec. ``outside`` has the unknown fields of its object."""
    spec = TieredOutline({name: body.get(name) for name in ("tier", "priority", "subject")})
    for name, read, first in _FIRST_IN_ORDER:
        if errors := errors_of(read, body.get(name), f"spec.{name}"):
            spec.frame[name] = first
            spec.notes.append(f"spec has the {name} {first}, and only denies ({errors[0].without_place})")
    if errors := errors_of(cluster_policy.read_subject, body.get("subject"), "spec.subject"):
        spec.frame["subject"] = widened = _widen_pods(fields_of(body.get("subject")))
        spec.knows_pods = widened != _ALL_PODS
        spec.notes.append(f"spec may select more pods, and only denies ({errors[0].without_place})")
    others = {join_path("spec", name): value for name, value in body.items() if name not in spec.frame} | outside
    unknown = sorted(others.keys() - {"spec.ingress", "spec.egress"})
    spec.notes += (f"spec only denies ({path}: unknown field)" for path in unknown)
    may_allow &= not spec.notes
    for path, rules in others.items():
        for direction in get_close_matches(path.removeprefix("spec."), PEER_FIELDS, 1, 0.75):
            for index, rule in enumerate(elements_of(rules)):
                spec.rules.append((direction, _forms(rule, f"spec.{direction}[{index}]", direction, may_allow)))
    return spec


def _forms(rule: Value, path: str, direction: str, may_allow: bool) -> list[Form]:
    body, peers_field = fields_of(rule), PEER_FIELDS[direction]
    read = partial(cluster_policy.read_rule, direction=direction, is_reduced=True)
    errors, peers = errors_of(read, rule, path), elements_of(body.get(peers_field))
    cause = f" ({errors[0].without_place})" if errors else "" if all(map(fields_of, peers)) else " (a peer is empty)"
    if body.get("action") == "Accept":
        nothing = Form([{"action": "Accept", peers_field: [{}]}], note=f"{path} matches nothing{cause}")
        return [Form([rule]) if may_allow and not cause else nothing, *[nothing] * (FORM_COUNT - 1)]

    def deny(bits: int) -> Form:
        wider: Body = {"action": "Deny", peers_field: [_widen_peer(fields_of(each), bits) for each in peers]}
        forms = (wider | {"protocols": body.get("protocols")}, wider)
        valid: list[Value] = [fields_of(each) for each in forms if not errors_of(read, each)]
        if not valid or not all(elements_of(wider[peers_field])):
            return everything
        return Form(denies=valid[:1], note=f"{path} denies at least the traffic that it names{cause}")

    everything = Form(denies=[{"action": "Deny", peers_field: [{}]}], note=f"{path} denies all traffic{cause}")
    is_kept = not cause and (may_allow or body.get("action") == "Deny")
    return [Form(denies=[rule]) if is_kept else deny(64), deny(16), deny(0), everything]


def _widen_peer(peer: Body, bits: int) -> Body:
    """Return a valid peer that includes a given one; empty if its kind is unknown.

    Args:
        bits: Shorten prefixes to this length. With 0, a selector matches all pods or nodes.
    """
    match [*peer]:
        case ["namespaces" | "pods"]:
            return _widen_pods(peer) if bits else _ALL_PODS
        case ["nodes"]:
            return {"nodes": _widen_labels(peer["nodes"]) if bits else {}}
        case ["networks" | "domainNames" as kind]:  # a name may have any address
            return {"networks": cover_prefixes(elements_of(peer[kind]), bits)}
    return {}


def _widen_pods(body: Body) -> Body:
    pods = fields_of(body.get("pods"))
    namespaces = _widen_labels(body.get("namespaces", pods.get("namespaceSelector")))
    labels = _widen_labels(pods.get("podSelector"))
    if len(body) != 1 or not (namespaces or labels):
        return _ALL_PODS
    return {"pods": {"namespaceSelector": namespaces, "podSelector": labels}}


def _widen_labels(selector: Value) -> Body:
    return fields_of({"matchExpressions": widen_selector(selector, kubernetes_key).expressions or None})
