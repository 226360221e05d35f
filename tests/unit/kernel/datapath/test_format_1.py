"""Members of pinned maps that had other names in format version 1."""

from dataclasses import replace

import pytest

from cilia.kernel.datapath.conversion import plan_conversion
from cilia.kernel.datapath.format_1 import with_current_names
from tests.unit.kernel.datapath.layouts import U16, U32, struct


@pytest.mark.parametrize(
    ("name", "member"), [("policy_key", "slot"), ("endpoint", "policy_slot"), ("ct_entry", "policy_slot")]
)
def test_map_migration_from_format_v1_keeps_value_of_renamed_policy_field(name: str, member: str) -> None:
    old, new = replace(struct(2, ("subject", U16, 0)), name=name), struct(4, (member, U16, 16))
    assert plan_conversion(with_current_names(old), new)(b"\x07\x00") == b"\x00\x00\x07\x00"


def test_map_migration_from_format_v1_renames_no_fields_of_unrelated_types() -> None:
    other = struct(2, ("subject", U16, 0))
    assert (with_current_names(other), with_current_names(U32)) == (other, U32)
