"""Tests that the CLI can decode and display entries of every BPF map."""

import pytest

from cilia.cli.commands.network.map_entries import NameLookup
from services.agent.core.api.mapview import LAYOUTS, _decode_fields


@pytest.mark.parametrize("name", LAYOUTS)
def test_cli_decodes_entry_of_every_bpf_map_into_short_table_cells(name: str) -> None:
    layout = LAYOUTS[name]
    key, value = (_decode_fields(codec.unpack(b"\1" * codec.size)) for codec in (layout.key, layout.value))
    decoded = NameLookup({}, {}, {}).decode(name, key, value)
    assert len(decoded) >= len(key) + len(value) - ("prefixlen" in key), "no field hides another"
    assert max(len(str(cell)) for cell in decoded.values()) < 60


@pytest.mark.parametrize(
    ("bits", "address", "shown"), [(168, "10.0.0.0", "10.0.0.0/8"), (64, "::", "::/0"), (48, "::", "default")]
)
def test_cli_shows_destination_of_egress_rule_as_cidr(bits: int, address: str, shown: str) -> None:
    decoded = NameLookup({}, {}, {}).decode("cilia_egress_rules", {"prefixlen": bits, "destination": address}, {})
    assert decoded == {"destination": shown}


def test_cli_decodes_bpf_map_enum_values_to_backward_compatible_names() -> None:
    legend = NameLookup({}, {}, {})
    shown = legend.decode("cilia_ct4", {}, {"role": 0x83, "side0.kind": 3})
    assert shown == {"role": "front,back,aside", "side0.kind": "tunnel"}
    assert legend.decode("cilia_external", {}, {"way": 4}) == {"way": "guest"}
