"""Splits a refused object into the forms of its rules, and writes documents from them."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from typing import Final

from cilia.contracts.host_policy import CONFIRM
from cilia.contracts.names import is_label, is_subdomain
from cilia.contracts.tables import policy_object_key
from cilia.manifests.documents import Value
from cilia.manifests.objects import write_json
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.hosts import AUTOMATIC, MANUAL
from cilia.model.policy.language.left_out import DENY_ONLY, LEFT_OUT, ORIGINAL_NAME, REDUCED_FROM
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP, CNP, KINDS, NP, parse_object
from cilia.model.policy.reduction.cluster_policy import outline_tiered
from cilia.model.policy.reduction.denials import cover_prefixes
from cilia.model.policy.reduction.rules import Form
from cilia.model.policy.reduction.specs import SpecOutline, outline_cilium, outline_kubernetes
from cilia.model.policy.reduction.values import Body, elements_of, errors_of, fields_of

_MAX_NOTES: Final = 5
_NOTE_CHARACTERS: Final = 300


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
