"""Looks up the explanation for a Cilium Helm value that has no counterpart in Cilia's chart."""

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from cilia.contracts.migration import Support
from cilia.contracts.names import suggest
from cilia.migration.values.given import HelmValue
from cilia.migration.values.notes import NOTES, Note
from cilia.migration.values.readers import is_unset
from cilia.migration.variables import describe_unresolved


def explain(key: str, given: Mapping[str, HelmValue], converted: Iterable[str]) -> tuple[Support, str]:
    """Return the support of a value, and the reason.

    Args:
        converted: Further known keys, to suggest for a misspelt one.
    """
    value, parts = given[key].value, key.split(".")
    if is_unset(value):
        return Support.UNCHANGED, "it is empty"
    for switch in (".".join((*parts[:length], "enabled")) for length in range(1, len(parts))):
        # kubeProxyReplacement overrides the last two switches.
        is_binding = switch not in (key, "nodePort.enabled", "socketLB.enabled")
        if is_binding and switch in given and str(given[switch].value).lower() == "false":
            return Support.UNCHANGED, f"it has no effect, because {switch} is false"
    note = _find_note(key)
    if note is None:
        known = [*converted, *(each for note in NOTES for each in note.keys.split() if "*" not in each)]
        return (
            Support.UNKNOWN,
            f"the migration check does not know this value, and does not convert it{suggest(key, known)}",
        )
    if note.unless and (advice := describe_unresolved(value)):
        return Support.UNKNOWN, f"not checked: {advice}"
    if str(value).lower() in note.unless:
        return Support.UNCHANGED, f"Cilia already behaves like Cilium with the value {str(value).lower()}"
    return note.support, note.detail


def _find_note(key: str) -> Note | None:
    """Return the note with the longest pattern that matches a key or one of its parents."""
    matches = (
        (len(pattern), note)
        for note in NOTES
        for pattern in note.keys.split()
        if fnmatchcase(key, pattern) or fnmatchcase(key, f"{pattern}.*")
    )
    return max(matches, default=(0, None))[1]
