"""Compiles the data plane with different map layouts, to simulate a later release."""

import hashlib
import os
import re
import shutil
import subprocess
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from tools.build import CLANG_FLAGS, MACHINE, ROOT, compile_bpf

CACHE = ROOT / "build/variants"
"""Compiled variants, each named after the hash of its inputs."""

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
    cached = CACHE / f"{_hash_inputs(tree)}.o"
    if cached.exists():
        return shutil.copyfile(cached, target)
    compile_bpf(tree / "variant.c", target, directory)
    with suppress(OSError):  # the guests of tools.kernels cannot write to the checkout
        CACHE.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(target, cached.with_suffix(f".{os.getpid()}")).replace(cached)
    return target


def _hash_inputs(tree: Path) -> str:
    """Return a hash of the compiler, its flags and the C files below a directory."""
    compiler = subprocess.run(["clang", "--version"], capture_output=True, check=True).stdout
    files = [(str(path.relative_to(tree)), path.read_bytes()) for path in sorted(tree.rglob("*.[ch]"))]
    return hashlib.sha256(repr((compiler, CLANG_FLAGS, MACHINE, files)).encode()).hexdigest()
