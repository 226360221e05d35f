"""Lists the forms in which one rule can be stored, from the most faithful to the smallest."""

import re
from collections.abc import Callable, Set
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from cilia.manifests.documents import Field, Value, join_path
from cilia.model.policy.language import cilium, kubernetes
from cilia.model.policy.reduction.denials import DenyRuleWriter
from cilia.model.policy.reduction.values import elements_of, errors_of, fields_of

FORM_COUNT: Final = 4
"""The number of forms of every rule. Some may be equal."""
_ALTERNATIVE_RE: Final = re.compile(r"spec\.\w+\[\d+\](\.(ports|fields|rules\.http|rules\.dns)\[\d+\])?")
"""Path of a list element that only adds to what its rule allows."""
_MAX_PASSES: Final = 8


@dataclass(frozen=True, slots=True)
class Form:
    """The rules that are stored for one rule of the source, and a note if they differ from it."""

    allows: list[Value] = field(default_factory=list)
    denies: list[Value] = field(default_factory=list)
    note: str = field(default="", compare=False)


def kubernetes_forms(rule: Value, path: str, direction: str) -> list[Form]:
    """Return the forms of a NetworkPolicy's rule."""
    return _allow_forms(partial(kubernetes.read_rule, namespace="default", egress=direction == "egress"), rule, path)


def cilium_forms(rule: Value, path: str, section: str, *, may_allow: bool) -> list[Form]:
    """Return the forms of a rule of Cilium's kinds.

    Args:
        may_allow: False if the spec is not understood well enough to allow anything.
    """
    read, denials = (
        partial(cilium.read_rule, section=section, namespace="default"),
        DenyRuleWriter(section.removesuffix("Deny")),
    )
    is_deny, unmet = section.endswith("Deny"), denials.unmet_requirements(rule)
    smallest = Form(denies=[denials.everything], note=f"{path} denies all traffic")
    if rule == {}:
        return [Form()] * FORM_COUNT
    if not is_deny and not cilium.protects_traffic(rule):
        if unmet:
            return [Form(denies=unmet, note=f"{path} only denies the pods that fail its requirements")] * 3 + [smallest]
        return _allow_forms(read, rule, path) if may_allow else [Form()] * FORM_COUNT
    effect = "denies more than it names" if is_deny else "denies its traffic, which must not pass unprotected"
    best = Form(denies=[rule]) if is_deny else Form([rule])
    if (errors := errors_of(read, rule, path)) or not (is_deny or may_allow):
        cause = f" ({errors[0].without_place})" if errors else ""
        best = Form(denies=denials.cover(rule) + unmet, note=f"{path} {effect}{cause}")
    return [
        best,
        *(Form(denies=denials.cover(rule, bits) + unmet, note=f"{path} {effect}") for bits in (16, 0)),
        smallest,
    ]


def _allow_forms(read: Callable[[Field], object], rule: Value, path: str) -> list[Form]:
    best = Form([rule])
    if errors := errors_of(read, rule, path):
        rest = _valid_part(read, rule)
        effect = "allows only its valid entries" if rest else "allows nothing"
        best = Form([rest] if rest else [], note=f"{path} {effect} ({errors[0].without_place})")
    return [best, *[Form(note=f"{path} allows nothing")] * (FORM_COUNT - 1)]


def _valid_part(read: Callable[[Field], object], rule: Value) -> Value:
    """Return an allow rule without its invalid peers, ports and requests; None if none is left."""
    for _ in range(_MAX_PASSES):  # the parser does not report all errors at once
        found = [_ALTERNATIVE_RE.match(each.path) for each in errors_of(read, rule)]
        if not found:
            # An element without ports means all ports once its neighbours are gone.
            body, lists = fields_of(rule), (("toPorts", "ports"), ("icmps", "fields"))
            has_ports = all(
                fields_of(each).get(inner) for outer, inner in lists for each in elements_of(body.get(outer))
            )
            return rule if has_ports else None
        if not all(found):
            break
        rule = _without_elements(rule, "spec", {each[0] for each in found if each})
    return None


def _without_elements(value: Value, path: str, removed: Set[str]) -> Value:
    """Remove list elements. An emptied list would mean "any", so its parent is removed too."""
    if path in removed:
        return None
    if not any(each.startswith((f"{path}.", f"{path}[")) for each in removed):
        return value
    if isinstance(value, list):
        items = (_without_elements(item, f"{path}[{index}]", removed) for index, item in enumerate(value))
        return [item for item in items if item is not None] or None
    fields = {key: _without_elements(item, join_path(path, key), removed) for key, item in fields_of(value).items()}
    return None if None in fields.values() else fields
