"""Names that pinned maps and their members had in format version 1.

Maps are adopted and converted by name. Without these tables the policy slots would start empty, and
the pods' traffic would be dropped until the agent has received its policy again.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from cilia.datapath.descriptor import Descriptor, get_pinned
from cilia.datapath.layout import Struct, Type

RENAMED_MAPS: Final[Mapping[str, str]] = {
    "cilia_subjects": "cilia_policy_slots",
    "cilia_epoch": "cilia_policy_epoch",
    "cilia_unmasqueraded": "cilia_non_masquerade",
}
"""Old name -> current name."""
RENAMED_MEMBERS: Final[Mapping[tuple[str, str], str]] = {
    ("policy_key", "subject"): "slot",
    ("endpoint", "subject"): "policy_slot",
    ("ct_entry", "subject"): "policy_slot",
}
"""Struct and the old name of its member -> current name."""


def pin_renamed_maps(pins: Path) -> None:
    """Pin each renamed map under its current name too.

    The old pin stays until the migration has finished, so the old agent can still start if the new
    one fails.
    """
    for old, new in RENAMED_MAPS.items():
        if (pins / old).exists() and not (pins / new).exists():
            with Descriptor(get_pinned(pins / old)) as pinned:
                pinned.pin(pins / new)


def with_current_names(kind: Type) -> Type:
    """Return the key type or value type of a pinned map with the current names of its members."""
    if not isinstance(kind, Struct):
        return kind
    members = (replace(each, name=RENAMED_MEMBERS.get((kind.name, each.name), each.name)) for each in kind.members)
    return replace(kind, members=tuple(members))
