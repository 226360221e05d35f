"""Sets the DNS resolver of a podman container from Cilia's OCI hook.

Returning DNS settings in the CNI result is not enough, for three reasons. The search domain depends
on the container's Cilia namespace, which may come from an annotation. Podman ignores the resolver
options in the result. A container with ``--network none`` has no CNI result and no resolv.conf.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cilia.model.dns.resolv_conf import ResolvConf, overwrite, parse_resolv_conf, read_text

_FILE: Final = "resolv.conf"


class _Mount(Struct):
    destination: str
    source: str = ""


class _Root(Struct):
    path: str


class _Specification(Struct):
    root: _Root
    mounts: tuple[_Mount, ...] = ()


def set_resolver(bundle: Path, wanted: ResolvConf, *, previous: ResolvConf | None) -> None:
    """Write the container's resolv.conf, unless its owner has provided a file or chosen servers.

    Args:
        bundle: The container's directory in podman's store.
        previous: The configuration in the CNI result; None if the container has no network.

    Raises:
        OSError, msgspec.DecodeError: A file cannot be read or written.
    """
    specification = msgspec.json.decode((bundle / "config.json").read_bytes(), type=_Specification)
    mounts = {os.path.normpath(each.destination): Path(each.source) for each in specification.mounts}
    root = Path(specification.root.path)
    if source := mounts.get(f"/etc/{_FILE}"):
        if previous and source.match(f"*-containers/*/userdata/{_FILE}"):
            present = parse_resolv_conf(read_text(source))
            if present.nameservers[:1] == previous.nameservers:
                others = tuple(each for each in present.search if each not in previous.search)
                overwrite(source, wanted.extended(replace(present, search=others)))
    elif previous is None and "/etc" not in mounts and root.is_relative_to(bundle.parents[2]):  # not --rootfs
        _create(root / "etc", wanted)


def _create(directory: Path, config: ResolvConf) -> None:
    """Create the file without following links, because an image's links may lead to the host."""
    if directory.is_symlink():
        return
    opened = os.open(directory, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        with suppress(FileNotFoundError):
            os.unlink(_FILE, dir_fd=opened)
        with open(os.open(_FILE, os.O_WRONLY | os.O_CREAT | os.O_EXCL, dir_fd=opened), "w", encoding="utf-8") as file:
            os.fchmod(file.fileno(), 0o644)
            file.write(config.text())
    finally:
        os.close(opened)
