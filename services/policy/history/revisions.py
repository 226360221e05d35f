"""Reconstructs the policies at a past revision, and finds a rule's last change. No I/O."""

import re
from collections.abc import Sequence
from typing import Any, Final

from cilia.contracts.history import HistoryRow
from cilia.contracts.ids import Revision
from cilia.model.policy.stored.recovery import decode_document

_STEP: Final = re.compile(r"([^.\[\]]+)|\[([^\]]*)\]")


def documents_at(rows: Sequence[HistoryRow], revision: Revision) -> dict[str, str]:
    """Return the documents, as of a revision, of all policies that have changed since then.

    A policy that did not exist at that revision has an empty document.

    Args:
        rows: The history, in any order. It must reach back to ``revision``.
    """
    documents: dict[str, str] = {}
    for row in sorted(rows, key=lambda row: (-row.revision, -row.change.applied_ns)):
        if row.revision > revision:
            documents |= {step.key: step.before for step in row.change.steps}
    return documents


def find_origin(rows: Sequence[HistoryRow], key: str, path: str) -> HistoryRow | None:
    """Return the newest revision that changed a field of a policy.

    Args:
        path: The field, such as ``spec.ingress[0]``; empty for the entire document.
    """
    for row in sorted(rows, key=lambda row: (-row.revision, -row.change.applied_ns)):
        for step in row.change.steps:
            if step.key == key and _look_up(step.before, path) != _look_up(step.after, path):
                return row
    return None


def _look_up(document: str, path: str) -> Any:
    """Return the value at a path of a JSON document, or None if there is none."""
    value = decode_document(document) if document else None
    for name, index in _STEP.findall(path):
        if isinstance(value, dict):
            value = value.get(name or index)
        elif isinstance(value, list) and index.isdigit() and int(index) < len(value):
            value = value[int(index)]
        else:
            return None
    return value
