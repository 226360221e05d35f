"""Reads the annotations of a container's image from podman's store (containers/storage).

Podman before 4.6 copies them to the container as if the user had set them (podman#18542). Without a
check, an image's author could choose which policy applies to the container.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

CONTAINERS_SUFFIX: Final = "-containers"
IMAGES_SUFFIX: Final = "-images"
"""Suffixes of a storage driver's directories, as in ``overlay-containers``."""


class StoredContainer(Struct, frozen=True):
    """A container of the store."""

    id: str
    image: str = ""


class Manifest(Struct, frozen=True):
    """Manifest of an image."""

    annotations: dict[str, str] | None = None


def read_image_annotations(container: str, bundle: Path) -> Mapping[str, str]:
    """Return the annotations of a container's image.

    The result is empty if the store lacks the container or the image. Podman 4.5 and later keep
    some of them elsewhere, and images may be in an additional read-only store.

    Args:
        bundle: The container's directory, two levels below that of the storage driver.

    Raises:
        OSError, msgspec.DecodeError: The store cannot be read.
    """
    containers = bundle.parents[1]
    images = containers.with_name(containers.name.removesuffix(CONTAINERS_SUFFIX) + IMAGES_SUFFIX)
    try:
        listed = msgspec.json.decode((containers / "containers.json").read_bytes(), type=list[StoredContainer])
        image = next((each.image for each in listed if each.id == container), "")
        if not image:
            return {}
        return msgspec.json.decode((images / image / "manifest").read_bytes(), type=Manifest).annotations or {}
    except FileNotFoundError:
        if not containers.is_dir():
            raise
        return {}
