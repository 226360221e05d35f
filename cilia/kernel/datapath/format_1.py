"""Translates old names of pinned BPF maps and struct members during an upgrade.

The old names are those of Cilia's first storage format (version 1). A new agent finds and converts
existing maps by name. Without this translation, the renamed policy maps would start empty, and pod
traffic would be dropped until the agent has received the policies again.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.layout import Struct, Type

OLD_MAP_NAMES: Final[Mapping[str, str]] = {
    "cilia_policy_slots": "cilia_subjects",
    "cilia_policy_epoch": "cilia_epoch",
    "cilia_non_masquerade": "cilia_unmasqueraded",
}
"""Current name -> old name. These maps are copied, because the kernel cannot rename a map."""
RENAMED_MEMBERS: Final[Mapping[tuple[str, str], str]] = {
    ("policy_key", "subject"): "slot",
    ("endpoint", "subject"): "policy_slot",
    ("ct_entry", "subject"): "policy_slot",
}
"""Struct and the old name of its member -> current name."""


def find_pin(pins: Path, name: str) -> Path:
    """Return where a map is pinned: under its name, unless only its old name is pinned."""
    old = pins / OLD_MAP_NAMES.get(name, name)
    return old if old.exists() and not (pins / name).exists() else pins / name


def with_current_names(kind: Type) -> Type:
    """Return the key type or value type of a pinned map with the current names of its members."""
    if not isinstance(kind, Struct):
        return kind
    members = (replace(each, name=RENAMED_MEMBERS.get((kind.name, each.name), each.name)) for each in kind.members)
    return replace(kind, members=tuple(members))
