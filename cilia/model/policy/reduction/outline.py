"""Splits a refused object into the forms of its rules, and writes documents from them."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import partial
from hashlib import blake2b
from typing import Final

from cilia.contracts.host_policy import CONFIRM
from cilia.contracts.names import is_label, is_subdomain
from cilia.contracts.tables import policy_object_key
from cilia.manifests.documents import Value, join_path
from cilia.manifests.objects import write_json
from cilia.model.policy.language import cilium, kubernetes
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.hosts import AUTOMATIC, MANUAL
from cilia.model.policy.language.left_out import DENY_ONLY, LEFT_OUT, ORIGINAL_NAME, REDUCED_FROM
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP, CNP, KINDS, NP, parse_object
from cilia.model.policy.language.selectors import KeyReader, cilium_key, kubernetes_key, read_selector
from cilia.model.policy.reduction.cluster_policy import outline_tiered
from cilia.model.policy.reduction.denials import cover_prefixes
from cilia.model.policy.reduction.rules import Form, cilium_forms, kubernetes_forms
from cilia.model.policy.reduction.selectors import widen_selector
from cilia.model.policy.reduction.values import Body, elements_of, errors_of, fields_of

_MAX_NOTES: Final = 5
_NOTE_CHARACTERS: Final = 300
_DIRECTIONS: Final = ("ingress", "egress")
_HARMLESS_FIELDS: Final = (*cilium.SECTIONS, "enableDefaultDeny", "labels", "description", "log", "policyTypes")
"""Fields that cannot limit what an allow rule in another field allows."""
_NUMBERED_RULES: Final = 100
"""Up to this many rules keep their index, through an empty rule for each that is left out."""


# Reduces one spec: its selector, the directions that it isolates, and the forms of its rules.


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


def key_of(source: Value, namespace: str) -> str:
    """Return the key of an object; empty if it is not a policy or has no valid name."""
    body = fields_of(source)
    kind, metadata = str(body.get("kind")), fields_of(body.get("metadata"))
    if kind not in KINDS or body.get("apiVersion") not in KINDS[kind].versions:
        return ""
    name, place = metadata.get("name"), str(metadata.get("namespace") or namespace) if KINDS[kind].is_namespaced else ""
    is_named = isinstance(name, str) and is_subdomain(name) and (not place or is_label(place))
    return policy_object_key(kind, place, str(name)) if is_named else ""


def digest_of(source: Value) -> str:
    """Return the value of the annotation REDUCED_FROM."""
    return blake2b(write_json(source).encode(errors="replace"), digest_size=8).hexdigest()


@dataclass(frozen=True, slots=True)
class Outline:
    """The ways to store an object."""

    key: str
    source: Body
    rules: list[list[Form]]
    notes: list[str]
    write_specs: Callable[[Iterator[Form]], Body]

    def write(self, chosen: Sequence[Form], cause: str = "") -> str:
        """Return the document with one form of each rule, and the cause of that choice."""
        (kind, namespace, name), given = self.key.split("/"), fields_of(self.source["metadata"])
        notes = [*self.notes, *(form.note for form in chosen if form.note)]
        more = f"{len(notes) - _MAX_NOTES:,} more differences" if len(notes) > _MAX_NOTES else ""
        text = "; ".join(each[:_NOTE_CHARACTERS] for each in (*notes[:_MAX_NOTES], more, cause) if each)
        annotations: Body = {LEFT_OUT: text, REDUCED_FROM: digest_of(self.source)}
        modes = fields_of(given.get("annotations"))
        annotations |= {key: modes[key] for key in (AUDIT, SHADOW) if modes.get(key) == "true"}
        if self.key.startswith(CCNP) and modes.get(CONFIRM, AUTOMATIC) != AUTOMATIC:
            annotations[CONFIRM] = MANUAL
        if isinstance(original := modes.get(ORIGINAL_NAME), str):
            annotations[ORIGINAL_NAME] = original
        labels = {key: value for key, value in fields_of(given.get("labels")).items() if isinstance(value, str)}
        metadata = {"name": name, "namespace": namespace, "labels": labels, "annotations": annotations}
        head = {"apiVersion": self.source["apiVersion"], "kind": kind}
        kept = {key: value for key, value in metadata.items() if value}
        return write_json({**head, "metadata": kept, **self.write_specs(iter(chosen))})


def outline_of(key: str, source: Value, *, has_previous: bool) -> Outline | None:
    """Return the ways to store an object, or None if it does not say which pods it is for.

    A spec without any valid part of a selector is taken for its whole namespace, unless a previous
    version names the pods. It is never taken for the whole cluster.
    """
    body, (kind, namespace, _) = fields_of(source), key.split("/")
    if kind == CIDR_GROUP:
        return _outline_group(key, body)
    outside = {name: body[name] for name in body if name not in ("apiVersion", "kind", "metadata", "status", "spec")}
    if kind == KCNP:
        return _outline_cluster_policy(key, body, outside)
    written = {"spec": body["spec"]} if "spec" in body and kind in (CNP, CCNP, NP) else {}
    if kind in (CNP, CCNP):
        written |= {f"specs[{index}]": each for index, each in enumerate(elements_of(outside.pop("specs", None)))}
    specs, notes = dict[str, SpecOutline](), _metadata_notes(body)
    for path, value in written.items():
        fields = fields_of(value)
        spec = (outline_kubernetes if kind == NP else outline_cilium)(fields, path, outside)
        is_for_nodes = "nodeSelector" in fields and fields.keys().isdisjoint(("endpointSelector", "podSelector"))
        if has_previous and not is_for_nodes and not (fields and spec.knows_pods):
            return None
        if is_for_nodes and kind == CCNP:  # leaving it out would open the nodes
            spec = outline_cilium(fields, path, outside, "nodeSelector")
            if has_previous and not spec.knows_pods:
                return None
        if (is_for_nodes and kind != CCNP) or not fields or not (spec.knows_pods or namespace):
            notes.append(f"{path} is left out (it has no valid selector of pods)")
        else:
            specs[path] = spec
            notes += spec.notes
    rules = [forms for spec in specs.values() for _, forms in spec.rules]
    has_pods = any("nodeSelector" not in spec.frame for spec in specs.values())
    return Outline(key, body, rules, notes, partial(_write_specs, specs)) if has_pods else None


def _outline_cluster_policy(key: str, body: Body, outside: Body) -> Outline | None:
    spec = outline_tiered(fields_of(body.get("spec")), outside)
    if not spec.knows_pods:
        return None
    rules, notes = [forms for _, forms in spec.rules], _metadata_notes(body) + spec.notes
    if not notes and not any(forms[0].note for forms in rules):  # such as a list that is too long
        errors = errors_of(partial(parse_object, default_namespace=""), body, "")
        notes = [f"an error without effect is tolerated ({each.without_place})" for each in errors[:1]]
    return Outline(key, body, rules, notes, lambda chosen: {"spec": spec.write(chosen)})


def _write_specs(specs: dict[str, SpecOutline], chosen: Iterator[Form]) -> Body:
    written: Body = {path: spec.write(chosen) for path, spec in specs.items()}
    return fields_of({"spec": written.pop("spec", None), "specs": [*written.values()] or None})


def _metadata_notes(body: Body) -> list[str]:
    alone: Body = {"apiVersion": KINDS[NP].versions[0], "kind": NP, "metadata": body["metadata"], "spec": {}}
    errors = errors_of(partial(parse_object, default_namespace="default"), alone, "")
    return [f"invalid metadata is left out ({each.without_place})" for each in errors[:1]]


def _outline_group(key: str, body: Body) -> Outline | None:
    """Deny rules must cover all prefixes of a group, so only they may select its wider forms."""
    prefixes, forms = elements_of(fields_of(body.get("spec")).get("externalCIDRs")), []
    errors = errors_of(partial(parse_object, default_namespace=""), body, "")
    cause = f" ({errors[0].without_place})" if errors else ""
    for bits in (64, 24, 12, 0):
        cover = cover_prefixes(prefixes, bits)
        denied = " and ".join(map(str, cover)) if len(cover) <= 2 else f"{len(cover):,} prefixes that cover it"
        forms.append(Form(denies=cover, note=f"the group allows nothing, and deny rules apply to {denied}{cause}"))

    def write(chosen: Iterator[Form]) -> Body:
        return {"spec": {"externalCIDRs": next(chosen).denies, DENY_ONLY: True}}

    return Outline(key, body, [forms], [], write) if prefixes else None
