"""Locates Envoy and the other programs that ``tools/bootstrap http`` installs for tests.

They are not on PATH, so a test or benchmark runs without Envoy unless it uses these paths.
"""

import shutil
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from laboratory.kubernetes.binaries import CACHE

ENVOY_VERSION: Final = "1.40.2"
GRPCURL_VERSION: Final = "1.9.3"
ENVOY: Final = CACHE / f"envoy-{ENVOY_VERSION}/envoy/_bin/envoy"


class NotInstalled(Failure):
    """A program is missing."""


def envoy_path() -> Path:
    """Return the path of Envoy. Raises NotInstalled."""
    return _installed(ENVOY)


def grpcurl_path() -> Path:
    """Return the path of grpcurl. Raises NotInstalled."""
    return _installed(Path(shutil.which("grpcurl") or CACHE / f"grpcurl-{GRPCURL_VERSION}/bin/grpcurl"))


def _installed(path: Path) -> Path:
    if not path.exists():
        raise NotInstalled(f"{path} is missing; run tools/bootstrap http")
    return path
