"""Finds the policies that put a pod into default deny.

It also suggests similar labels when a selector matches nothing.
"""

from collections.abc import Container, Iterator
from dataclasses import replace
from itertools import islice
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.inspection import Isolation
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.spelling import count_typos
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Operator, Requirement, Selector

MAX_ISOLATING: Final = 4
MAX_COMPARED: Final = 200
"""Maximum number of identities whose labels are compared with a requirement."""


def find_isolation(engine: Engine, subject: Identity, *, egress: bool) -> Isolation | None:
    """Return the cause of a subject's default deny in a direction, or None if it is not
    isolated.
    """
    specs = sorted((spec.audit, key) for key, spec in engine.specs_of(subject) if spec.isolates(egress))
    version = engine.hosts.versions.get(subject)
    is_closed = (engine.mode is Mode.ALWAYS and not version) or subject == INIT
    if engine.mode is Mode.NEVER or not (specs or is_closed):
        return None
    is_enforced = is_closed or not all(audit for audit, _ in specs)
    keys = dict.fromkeys(key for audit, key in specs if not (audit and is_enforced))
    return Isolation(tuple(keys)[:MAX_ISOLATING], audited=(version or engine).audit or not is_enforced)


def guess_label(engine: Engine, selector: Selector, living: Container[Identity]) -> str:
    """Suggest a correction for a misspelt label, with which a selector would match an identity in
    ``living``. Return an empty string if no label is similar.
    """
    guesses = list[tuple[int, str]]()
    for wanted in selector.requirements:
        if wanted.operator is Operator.IN and wanted.values:
            rest = replace(selector, requirements=tuple(each for each in selector.requirements if each != wanted))
            others = (identity for identity in engine.select(rest) if identity in living)
            for identity in islice(others, MAX_COMPARED):
                guesses += _similar_labels(engine, wanted, identity)
    return min(guesses)[1] if guesses else ""


def _similar_labels(engine: Engine, wanted: Requirement, identity: Identity) -> Iterator[tuple[int, str]]:
    """Yield the identity's labels that a requirement may misspell, with the number of typos."""
    for _, key, value in engine.labels[identity]:
        if key == wanted.key:
            pairs = [(each, value) for each in wanted.values if each != value]
        else:
            pairs = [(wanted.key, key)] if value in wanted.values else []
        for wrong, right in pairs:
            if (typos := count_typos(wrong, right)) is not None:
                yield typos, f"namespace {value}" if key == wanted.key == NAMESPACE else f"{key}={value}"
