"""Builds container image archives without a registry, such as the pause image of test pods."""

import hashlib
import io
import json
import platform
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

SOURCE: Final = Path(__file__).with_name("pause.c")
IMAGE: Final = "localhost/pause:1"
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}


def write_image(directory: Path) -> Path:
    """Write the image as an archive that podman and containerd load, and return its path."""
    program = directory / "pause"
    subprocess.run(["cc", "-static", "-s", "-O2", str(SOURCE), "-o", str(program)], check=True)
    return pack_image(
        directory / "pause.tar", IMAGE, archive({"pause": program.read_bytes()}), {"Entrypoint": ["/pause"]}
    )


def pack_image(path: Path, name: str, layer: bytes, settings: Mapping[str, object]) -> Path:
    """Write an image of one layer to ``path``, and return that."""
    config = {
        "architecture": ARCHITECTURES.get(platform.machine(), platform.machine()),
        "os": "linux",
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    files = {"layer.tar": layer, "config.json": json.dumps(config).encode()}
    path.write_bytes(archive({**files, "manifest.json": json.dumps(manifest).encode()}))
    return path


def archive(files: Mapping[str, bytes], links: Mapping[str, str] | None = None) -> bytes:
    """Return a tar of programs, and of symbolic links with their targets."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as packed:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            packed.addfile(entry, io.BytesIO(content))
        for name, target in (links or {}).items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            packed.addfile(entry)
    return data.getvalue()
