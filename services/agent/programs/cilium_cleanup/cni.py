"""Finds Cilium's CNI configuration."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from services.agent.programs.cilium_cleanup.leftover import Leftover

_OWN_FILE: Final = re.compile(r"\d+-cilium(-cni)?\.conf(list)?")


def find_configurations(directory: Path) -> Iterator[Leftover]:
    """Yield the files that Cilium wrote, and those that the user must review."""
    for path in sorted(filter(Path.is_file, directory.iterdir())):
        if _OWN_FILE.fullmatch(path.name):
            yield Leftover("CNI file", path.name, path.unlink)
        elif path.suffix == ".cilium_bak":
            yield Leftover(
                "CNI file",
                path.name,
                None,
                "Cilium disabled this file; if restored, it might be used instead of Cilia's",
            )
        elif path.suffix in (".conf", ".conflist", ".json") and b"cilium" in path.read_bytes():
            yield Leftover("CNI file", path.name, None, "it refers to Cilium; edit or remove it")
