"""Warnings about parts of a valid object that have no effect: null fields, annotations, names."""

import json
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from cilia.manifests.documents import Value, join_path
from cilia.model.policy.language.left_out import LEFT_OUT, ORIGINAL_NAME, REDUCED_FROM
from cilia.model.policy.language.name_warnings import describe_idle_names
from cilia.model.policy.language.parse import FORMATS

MAX_WARNINGS: Final = 10
"""Maximum number of warnings about one object."""
NO_EXEMPTION_TEXT: Final = "is disabled, which does not exempt a flow from another rule that requires authentication"
_CILIUM_PREFIX: Final = re.compile(r"([^/]+\.)?cili(um|a)\.io/|io\.cilium[./]")
_MAY_WARN: Final = ("null", '"annotations"', '"namespace":""', '"cidrGroupRef":""', '"key":""', '"disabled"')
"""A canonical document without these strings needs no closer look."""
_EMPTY_STRINGS: Final = {
    "namespace": "is empty, so Services in all namespaces match",
    "cidrGroupRef": "is empty, so no CIDR group matches",
    "key": "is empty, so it names no label",
}


def is_cilium_annotation(key: str) -> bool:
    """Return True if an annotation is under a prefix of Cilium or Cilia."""
    return _CILIUM_PREFIX.match(key) is not None


def describe_unused_annotations(keys: Iterable[str], used: Container[str]) -> Iterator[str]:
    """Yield a warning for each annotation under a prefix of Cilium or Cilia that is not used."""
    return (f"the annotation {key} has no effect" for key in keys if key not in used and is_cilium_annotation(key))


def policy_annotations(kind: str) -> tuple[str, ...]:
    """Return the annotations that have an effect on a kind of the policy language."""
    return (LEFT_OUT, ORIGINAL_NAME, REDUCED_FROM, *(FORMATS[kind].annotations if kind in FORMATS else ()))


def policy_warnings(kind: str, document: str) -> tuple[str, ...]:
    """Return the warnings about the canonical document of a policy."""
    return _limit_warnings([*document_warnings(document, lambda _: policy_annotations(kind)), *name_warnings(document)])


def name_warnings(document: str) -> tuple[str, ...]:
    """Return the first warnings about the rules by name in the canonical document of a policy."""
    if not any(text in document for text in ('"toFQDNs"', '"rules"', '"serverNames"', 'TLS"')):
        return ()
    specs = {key: value for key, value in json.loads(document).items() if key in ("spec", "specs")}
    return _limit_warnings([*islice(describe_idle_names("", specs), MAX_WARNINGS + 1)])


def document_warnings(document: str, used: Callable[[Mapping[str, str]], Container[str]]) -> tuple[str, ...]:
    """Return the first warnings about a canonical document.

    Args:
        used: Takes the object's annotations, and returns the keys that have an effect.
    """
    if not any(text in document for text in _MAY_WARN):
        return ()
    body = json.loads(document)
    body.pop("status", None)
    annotations = {key: value for key, value in body["metadata"].get("annotations", {}).items() if value is not None}
    found = [*describe_unused_annotations(annotations, used(annotations))]
    found += islice(_describe_blanks("", body), MAX_WARNINGS + 1)
    return _limit_warnings(found)


def _limit_warnings(found: list[str]) -> tuple[str, ...]:
    return (*found[:MAX_WARNINGS], "further warnings are omitted") if len(found) > MAX_WARNINGS else tuple(found)


def _describe_blanks(path: str, value: Value) -> Iterator[str]:
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from _describe_blanks(f"{path}[{index}]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if item is None:
                yield f"{join_path(path, key)} has no value (null) and counts as absent, so it restricts nothing"
            elif item == "" and key in _EMPTY_STRINGS and path.endswith(("]", "k8sService", "k8sServiceSelector")):
                yield f"{join_path(path, key)} {_EMPTY_STRINGS[key]}"
            elif key == "authentication" and item == {"mode": "disabled"}:
                yield f"{join_path(path, key)} {NO_EXEMPTION_TEXT}"
            elif isinstance(item, dict | list):
                yield from _describe_blanks(join_path(path, key), item)
