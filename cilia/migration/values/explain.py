"""Looks up the explanation for a Cilium Helm value that has no counterpart in Cilia's chart."""

from collections.abc import Iterable, Mapping
from typing import Final

from cilia.contracts.migration import Support
from cilia.contracts.names import suggest
from cilia.migration.values.given import HelmValue
from cilia.migration.values.notes.different import DIFFERENT
from cilia.migration.values.notes.unneeded import UNNEEDED
from cilia.migration.values.notes.unsupported import UNREAD, UNSUPPORTED
from cilia.migration.values.readers import is_unset
from cilia.migration.variables import describe_unresolved

NOTES: Final = UNNEEDED | DIFFERENT | UNSUPPORTED | UNREAD
_FEATURES: Final = {
    "bandwidthManager": False,
    "bgp": False,
    "bgpControlPlane": False,
    "gatewayAPI": False,
    "hubble": True,
    "hubble.dropEventEmitter": False,
    "hubble.export.static": False,
    "hubble.redact": False,
    "hubble.relay": False,
    "ingressController": False,
    "ipMasqAgent": False,
    "l2announcements": False,
}
"""Groups whose options have an effect only with ``enabled``, and the default of that switch.
Others do not depend on it: without ``envoy.enabled``, Envoy runs inside Cilium's agent.
"""


def explain(key: str, given: Mapping[str, HelmValue], converted: Iterable[str]) -> tuple[Support, str]:
    """Return the support of a value, and the reason.

    Args:
        converted: Further known keys, to suggest for a misspelt one.
    """
    value, parts = given[key].value, key.split(".")
    if is_unset(value):
        return Support.UNCHANGED, "it is empty"
    parents = [".".join(parts[:length]) for length in range(len(parts) - 1, 0, -1)]
    for parent in (each for each in parents if each in _FEATURES and key != f"{each}.enabled"):
        switch, is_flag = given.get(f"{parent}.enabled"), given[key].is_flag
        if str(switch.value if switch else _FEATURES[parent] or is_flag).lower() == "false":
            return Support.UNCHANGED, f"it has no effect, because {parent}.enabled is false"
    note = next(filter(None, map(NOTES.get, (key, *(f"{each}.*" for each in (key, *parents))))), None)
    if (note is None or note.unless or f"{key}.enabled" in NOTES) and (advice := describe_unresolved(value)):
        return Support.UNKNOWN, f"not checked: {advice}"
    if note is None:
        known = [*converted, *(each.removesuffix(".*") for each in NOTES)]
        hint = suggest(key, [each for each in known if each[:1] == key[:1]])
        return Support.UNKNOWN, f"the migration check does not know this value, and does not convert it{hint}"
    if str(value).lower() in note.unless:
        return Support.UNCHANGED, f"Cilia already behaves like Cilium with the value {str(value).lower()}"
    return note.support, note.detail
