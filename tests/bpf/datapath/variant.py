"""Compiles the data plane with different map layouts, to simulate a later release."""

import re
import shutil
from collections.abc import Collection
from pathlib import Path

from tools.build import ROOT, compile_bpf

WIDER_FLOWS = {
    "maps/conntrack.h": [
        ("struct ct_entry {\n", "struct ct_entry {\n\t__u64 fresh;\n"),
        ("__u64 packets;\n\t__u64 bytes;\n", "__u64 bytes;\n\t__u64 packets;\n"),
    ]
}
"""A field more in front, and two that changed places."""

SWAPPED_COUNTERS = {
    "maps/conntrack.h": [
        ("__u64 packets;\n\t__u64 bytes;\n", "__u64 bytes;\n\t__u64 packets;\n"),
    ]
}
"""The same size, other places."""

WIDER_POLICY = {
    "maps/policy.h": [
        ("\t__u8 deny;\n\t__u8 audit;\n", "\t__u16 audit;\n\t__u16 deny;\n\t__u32 fresh;\n"),
    ]
}
"""Fields that changed their width and places, and one more."""

SMALLER_NAMES = {"maps/policy.h": [("\t__u32 cookie;", "\t__u8 cookie;\n\t__u8 more[3];")]}
"""A field that became narrower."""

FORMAT_2 = {
    "maps/conntrack.h": [
        ("has_table_hash_v3", "unused"),
        ("__u8 is_queued : 1;", "__u8 is_queued;"),
        ("__u8 kind : 7;", ""),
    ],
    "lib/ct/next_hop.h": [
        ("side->is_queued,", "side->is_queued & 1,"),
        ("side->kind}", "side->is_queued >> 1}"),
        ("side->kind = hop.kind;", "side->is_queued |= hop.kind << 1;"),
    ],
}
"""Tables with the BTF and the hash of format version 2, as an upgraded node keeps them."""

Changes = dict[str, list[tuple[str, str]]]


def compile_variant(
    directory: Path, *variants: Changes, source: str = "cilia.c", programs: Collection[str] = ()
) -> Path:
    """Compile the data plane, or one header, with some text replaced; return the object.

    Args:
        programs: If given, the other programs of cilia.c are left out, which saves time.
    """
    tree = directory / "bpf"
    shutil.copytree(ROOT / "bpf", tree)
    for changes in variants:
        for name, replacements in changes.items():
            text = (tree / name).read_text()
            for before, after in replacements:
                assert before in text, f"{name} has no {before!r}"
                text = text.replace(before, after)
            (tree / name).write_text(re.sub(r"^_Static_assert\(sizeof.*\n", "", text, flags=re.MULTILINE))
    if programs:
        others = rf'^SEC\("tc"\)\nint (?!(?:{"|".join(programs)})\()'
        main = tree / "cilia.c"
        main.write_text(re.sub(others, "static __attribute__((unused)) int ", main.read_text(), flags=re.MULTILINE))
    target = directory / "variant.o"
    (tree / "variant.c").write_text(f'#include "{source}"\n')
    compile_bpf(tree / "variant.c", target, directory)
    return target
