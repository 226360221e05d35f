"""Reads the files and directories that ``cilia migrate check`` is given."""

import os
import sys
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import Final

from cilia.contracts.migration import MigrationFinding, Support
from cilia.migration.gitops.leftovers import has_configuration
from cilia.migration.gitops.repository import UNSEARCHED, join
from cilia.runtime.errors import BadInput
from cilia.runtime.files.encoding import BadEncoding, decode_text

_MANIFESTS: Final = (".yaml", ".yml", ".json", "kustomization")
_PROGRAMS: Final = (
    *(".bash", ".cue", ".gotmpl", ".hcl", ".j2", ".jsonnet", ".just", ".libsonnet", ".mk", ".nix", ".ps1", ".sh"),
    *(".tf", ".tftpl", ".tfvars", ".tmpl", ".tofu", ".tpl", ".go", ".py", ".ts", "justfile", "makefile"),
)
"""Files that are only searched for signs that they configure Cilium."""


def read_text(path: str) -> str:
    """Return the text of a file, or of standard input for ``-``.

    Raises:
        BadInput: It cannot be read or decoded.
    """
    try:
        return decode_text(sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes())
    except OSError as error:
        raise BadInput(path, error.strerror or str(error)) from None
    except BadEncoding as error:
        raise BadInput(path, str(error)) from None


def is_program(path: str) -> bool:
    """Return True for a script or template. Even valid YAML may have conditions in its comments."""
    return path.lower().endswith(_PROGRAMS)


def read_texts(paths: Iterable[str]) -> tuple[dict[str, str], list[MigrationFinding]]:
    """Return the texts by path, and a finding for each unreadable entry of a directory."""
    texts, unread = {}, []
    for path in (join("", each) for each in paths):
        if not Path(path).is_dir():
            texts[path] = read_text(path)
            continue
        errors: list[Exception] = []
        for file in _files_in(path, errors):
            try:
                texts[file] = read_text(file)
            except BadInput as error:
                errors.append(error)
        unread += [MigrationFinding(Support.UNKNOWN, "file", f"not checked: {error}", path) for error in errors]
    return texts, unread


def _files_in(directory: str, errors: list[Exception]) -> Iterator[str]:
    for parent, children, names in os.walk(directory, onerror=errors.append):
        children[:] = sorted(name for name in children if not name.startswith(".") and name != "node_modules")
        for link in (each for name in children if (each := Path(parent, name)).is_symlink()):
            if not link.resolve().is_relative_to(Path(directory).resolve()):
                errors.append(BadInput(str(link), "it links to another directory; check that one with -f"))
        for name in sorted(names):
            if name.lower().endswith(_MANIFESTS + _PROGRAMS) and not name.startswith("."):
                if (file := Path(parent, name)).is_file():
                    yield str(file)
                elif not file.exists():
                    errors.append(BadInput(str(file), "it links to a missing file"))


def check_hidden(paths: Iterable[str], read: Container[str]) -> Iterator[MigrationFinding]:
    """Yield a finding for each directory with an unread hidden file that concerns Cilium."""
    for directory in paths:
        for parent, children, names in os.walk(directory):
            children[:] = sorted(set(children) - UNSEARCHED)
            files = (join(parent, name) for name in sorted(names) if name.lower().endswith(_MANIFESTS + _PROGRAMS))
            if found := next((each for each in files if each not in read and _concerns_cilium(each)), None):
                yield MigrationFinding(Support.UNKNOWN, "file", "not checked: it is hidden; name it with -f", found)


def _concerns_cilium(path: str) -> bool:
    try:
        return os.path.isfile(path) and has_configuration(path, read_text(path))
    except BadInput:
        return False
