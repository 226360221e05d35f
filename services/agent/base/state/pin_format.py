"""Records and checks the format version of the pinned BPF maps, to reject an incompatible release.

The version is the target of a symbolic link beside the pins, because bpffs cannot hold a regular
file.
"""

import os
from pathlib import Path
from typing import Final

from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_format

FORMAT_LINK: Final = "format_version"


def check_pin_format(pins: Path) -> int:
    """Return the format version of a pin directory.

    Raises:
        UnsupportedFormat: This release cannot read that version.
    """
    link = pins / FORMAT_LINK
    return check_format(f"the pin directory {pins}", os.readlink(link) if link.is_symlink() else UNVERSIONED)


def record_pin_format(pins: Path) -> None:
    """Record the current format version, atomically. Call it before any map is migrated."""
    if check_pin_format(pins) != FORMAT_VERSION:
        draft = pins / f"{FORMAT_LINK}_new"
        draft.unlink(missing_ok=True)
        draft.symlink_to(str(FORMAT_VERSION))
        draft.replace(pins / FORMAT_LINK)
