"""Reduces one spec: its selector, the directions that it isolates, and the forms of its rules."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import partial
from typing import Final

from cilia.manifests.documents import Value, join_path
from cilia.manifests.objects import write_json
from cilia.model.policy.language import cilium, kubernetes
from cilia.model.policy.language.selectors import KeyReader, cilium_key, kubernetes_key, read_selector
from cilia.model.policy.reduction.rules import Form, cilium_forms, kubernetes_forms
from cilia.model.policy.reduction.selectors import widen_selector
from cilia.model.policy.reduction.values import Body, elements_of, errors_of

_DIRECTIONS: Final = ("ingress", "egress")
_HARMLESS_FIELDS: Final = (*cilium.SECTIONS, "enableDefaultDeny", "labels", "description", "log", "policyTypes")
"""Fields that cannot limit what an allow rule in another field allows."""
_NUMBERED_RULES: Final = 100
"""Up to this many rules keep their index, through an empty rule for each that is left out."""


@dataclass(slots=True)
class SpecOutline:
    """The fields of a spec that are always stored, and each rule's section and forms."""

    frame: Body = field(default_factory=dict)
    rules: list[tuple[str, list[Form]]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    may_allow: bool = True
    knows_pods: bool = True
    """False if no part of the selector is valid."""

    def write(self, chosen: Iterator[Form]) -> Body:
        """Return the spec, taking one form for each rule."""
        sections: dict[str, list[Value]] = {name: [] for name in cilium.SECTIONS}
        extra: dict[tuple[str, str], Value] = {}
        keeps_indices = "podSelector" not in self.frame and len(self.rules) <= _NUMBERED_RULES
        for (section, _), form in zip(self.rules, chosen, strict=False):
            own, denies = form.allows, form.denies
            if keeps_indices and section.endswith("Deny"):
                own, denies = denies[:1], denies[1:]
            sections[section] += own or ([{}] if keeps_indices else [])
            extra |= {(f"{section.removesuffix('Deny')}Deny", write_json(each)): each for each in denies}
        for (section, _), rule in extra.items():
            sections[section].append(rule)
        return self.frame | {name: rules for name, rules in sections.items() if rules}

    def select(self, name: str, selector: Value, read_key: KeyReader, path: str) -> None:
        """Set the selector. One that has to be widened must not allow anything."""
        self.frame[name] = selector
        if errors := errors_of(partial(read_selector, read_key=read_key), selector, join_path(path, name)):
            expressions = widen_selector(selector, read_key).expressions
            self.frame[name] = {"matchExpressions": expressions}
            self.may_allow, self.knows_pods = False, bool(expressions)
            self.notes.append(f"{path} may select more pods, and allows nothing ({errors[0].without_place})")

    def guess_fields(self, unknown: Body, path: str) -> list[tuple[str, str, Value]]:
        """Return the likely name, path and value of unknown fields, given by their paths."""
        guessed = []
        for where, value in unknown.items():
            names = get_close_matches(where.removeprefix(f"{path}."), _HARMLESS_FIELDS, 1, 0.75)
            guessed += [(name, where, value) for name in names]
            self.may_allow &= bool(names)
            self.notes.append(f"{where if names else path} allows nothing ({where}: unknown field)")
        return guessed


def outline_cilium(body: Body, path: str, outside: Body, subject: str = "endpointSelector") -> SpecOutline:
    """Reduce a spec of Cilium's kinds. ``outside`` has the unknown fields of its object."""
    spec, known = SpecOutline(), (subject, *_HARMLESS_FIELDS[:-1])
    spec.select(subject, body.get(subject), cilium_key, path)
    guessed = spec.guess_fields({join_path(path, key): body[key] for key in body if key not in known} | outside, path)
    for name in filter(body.__contains__, ("enableDefaultDeny", "labels", "description", "log")):
        alone: Body = {"endpointSelector": {}, "ingress": [{}], name: body[name]}
        if errors := errors_of(partial(cilium.read_spec, namespace=""), alone, path):
            spec.notes.append(f"{path}.{name} is left out ({errors[0].without_place})")
        else:
            spec.frame[name] = body[name]
    written = [(name, f"{path}.{name}", body[name]) for name in body]
    sections = [each for each in written + guessed if each[0] in cilium.SECTIONS]
    for name, where, rules in sections:
        may_allow = spec.may_allow and where == f"{path}.{name}" and isinstance(rules, list)
        if not isinstance(rules, list):
            spec.notes.append(f"{where} allows nothing (it must be a list)")
        inner = where if where.startswith("spec") else f"{path}.{name}"
        for index, rule in enumerate(elements_of(rules)):
            spec.rules.append((name, cilium_forms(rule, f"{inner}[{index}]", name, may_allow=may_allow)))
    if not spec.rules:
        spec.notes.append(f"{path} only isolates its pods (it has no rule)")
    for name in {name for name, _ in spec.rules} or {name for name, _, _ in sections} or _DIRECTIONS:
        spec.frame[name] = [{}]
    return spec


def outline_kubernetes(body: Body, path: str, outside: Body) -> SpecOutline:
    """Reduce a NetworkPolicy's spec. ``outside`` has the unknown fields of its object."""
    spec, known = SpecOutline(), ("podSelector", "policyTypes", *_DIRECTIONS)
    spec.select("podSelector", body.get("podSelector", {}), kubernetes_key, path)
    guessed = spec.guess_fields({join_path(path, key): body[key] for key in body if key not in known} | outside, path)
    names = {name for name, _, _ in guessed}
    spec.may_allow &= not any(name.endswith("Deny") for name in names)  # this kind cannot deny
    types = body.get("policyTypes")
    if errors := errors_of(lambda at: kubernetes.read_types(at.mapping()), {"policyTypes": types}):
        spec.notes.append(f"{path} isolates both directions ({errors[0].without_place})")
    if errors or not types:  # the default depends on rules that may be left out
        has_egress = errors or body.get("egress") or names & {"egress", "egressDeny", "policyTypes"}
        types = ["Ingress", "Egress"] if has_egress else ["Ingress"]
    spec.frame["policyTypes"] = types
    for name in filter(body.__contains__, _DIRECTIONS):
        if spec.may_allow and isinstance(rules := body[name], list):
            spec.rules += [
                (name, kubernetes_forms(rule, f"{path}.{name}[{at}]", name)) for at, rule in enumerate(rules)
            ]
        else:
            spec.notes.append(f"{path}.{name} allows nothing")
    return spec
