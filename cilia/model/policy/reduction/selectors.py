"""Widens an invalid label selector until it is valid."""

from functools import partial
from typing import NamedTuple

from cilia.manifests.documents import Value
from cilia.model.policy.language.selectors import KeyReader, read_selector
from cilia.model.policy.reduction.values import Body, elements_of, errors_of, fields_of


class WidenedSelector(NamedTuple):
    """The expressions of a selector that selects at least the intended pods."""

    expressions: list[Value]
    has_all_keys: bool
    """No label key was lost. A lost key may have named other namespaces or clusters."""


def widen_selector(selector: Value, read_key: KeyReader) -> WidenedSelector:
    """Keep the valid requirements. A required label with an invalid value only has to exist."""
    body, read = fields_of(selector), partial(read_selector, read_key=read_key)
    labels = body.get("matchLabels", {})
    is_mapping = isinstance(selector, dict) and isinstance(labels, dict)
    written = [fields_of(each) for each in elements_of(body.get("matchExpressions"))]
    for key, value in labels.items() if isinstance(labels, dict) else ():
        written.append({"key": key, "operator": "In", "values": [str(value) if type(value) is int else value]})
    kept: list[Value] = []
    for each in written:
        exists: Body = {"key": each.get("key"), "operator": "Exists"}
        forms = (each, exists) if each.get("operator") in ("In", "Exists") else (each,)
        kept += [form for form in forms if not errors_of(read, {"matchExpressions": [form]})][:1]
    return WidenedSelector(
        kept, is_mapping and len(kept) == len(written) and body.keys() <= {"matchLabels", "matchExpressions"}
    )
