"""Reads the files that a repository refers to, and runs Kustomize on a prepared tree."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cilia.cli.commands.migrate.files import read_text
from cilia.migration.gitops.repository import NotRendered, join
from cilia.runtime.errors import BadInput

RENDER_SECONDS: Final = 120
_COMMANDS: Final = (("kustomize", "build"), ("kubectl", "kustomize"))
_NO_CLUSTER: Final = "{apiVersion: v1, kind: Config, current-context: none}"
"""A kubeconfig without a server, because some wrappers of kubectl first ask for its version."""


class LocalDisk:
    """The file system, as :class:`cilia.migration.gitops.repository.Disk`."""

    def __init__(self, given: Sequence[str]) -> None:
        self._given = {Path(os.path.abspath(each)) for each in given}
        self._rendered: dict[tuple[tuple[str, str], ...], str] = {}

    def read(self, path: str) -> str:
        """Return the text of a file. A device or pipe is refused, because it may never end."""
        if path == "-" or not os.path.isfile(path):
            raise BadInput(path, "no such file")
        return read_text(path)

    def entries(self, path: str) -> Sequence[str] | None:
        """Return the sorted names in a directory, or None if it cannot be listed."""
        try:
            return sorted(os.listdir(path))
        except (OSError, ValueError):
            return None

    def follow(self, path: str) -> str:
        """Return the target of a symbolic link, or any other path itself."""
        parent = os.path.dirname(path)
        return (
            join(parent, os.path.relpath(os.path.realpath(path), os.path.realpath(parent)))
            if os.path.islink(path)
            else path
        )

    def locate(self, path: str, origin: str) -> str | None:
        """Find a path below the root of the Git checkout, or else below a given directory."""
        parents = Path(os.path.abspath(origin)).parents
        checkouts = [each for each in parents if os.path.exists(each / ".git")][:1]
        for root in (*checkouts, *(each for each in reversed(parents) if each in self._given)):
            found = Path(join(str(root), path.lstrip("/")))
            if found.is_relative_to(root) and os.path.exists(found):
                return str(found) if os.path.isabs(origin) else os.path.relpath(found)
        return None

    def kustomize(self, files: Mapping[str, str], directory: str) -> str:
        """Build a tree in a temporary directory.

        Raises:
            NotRendered: Neither program is installed, or the build has failed.
        """
        if (key := tuple(files.items())) not in self._rendered:
            with tempfile.TemporaryDirectory(prefix="cilia-migrate-") as root:
                for name, text in files.items():
                    Path(root, name).parent.mkdir(exist_ok=True)
                    Path(root, name).write_text(text, encoding="utf-8", errors="replace")
                self._rendered[key] = _build(root, directory)
        return self._rendered[key]


def _build(root: str, directory: str) -> str:
    command = next(([path, verb] for name, verb in _COMMANDS if (path := shutil.which(name))), None)
    if command is None:
        raise NotRendered("install kustomize or kubectl, or check the rendered output")
    environment = os.environ | {"KUBECONFIG": os.path.join(root, "kubeconfig")}
    Path(root, "kubeconfig").write_text(_NO_CLUSTER, encoding="utf-8")
    try:
        ended = subprocess.run(
            [*command, directory],
            cwd=root,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            check=False,
            timeout=RENDER_SECONDS,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotRendered(f"failed to run Kustomize: {error}") from None
    if ended.returncode:
        words = " ".join(line for line in ended.stderr.splitlines() if not line.startswith("# Warning"))
        raise NotRendered(f"Kustomize failed: {words.replace(root, '')[-300:]}")
    return ended.stdout
