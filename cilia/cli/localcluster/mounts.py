"""Unmounts file systems inside a cluster's directory, so that it can be deleted."""

import subprocess
from pathlib import Path


def unmount_below(directory: Path) -> None:
    """Thaw and unmount every file system below a directory."""
    mounted = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for path in mounted:
        if Path(path).is_relative_to(directory):
            subprocess.run(["fsfreeze", "--unfreeze", path], check=False, capture_output=True)
            subprocess.run(["umount", "--lazy", path], check=False, capture_output=True)
