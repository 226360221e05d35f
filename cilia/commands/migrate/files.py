"""Reads the files and directories that ``cilia migrate check`` is given."""

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from cilia.contracts.migration import MigrationFinding, Support
from cilia.errors import BadInput
from cilia.files.encoding import BadEncoding, decode_text

_SUFFIXES: Final = (".yaml", ".yml", ".json", ".yaml.j2", ".yml.j2", ".yaml.gotmpl")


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


def read_texts(paths: Iterable[str]) -> tuple[dict[str, str], list[MigrationFinding]]:
    """Return the texts by path, and a finding for each unreadable entry of a directory."""
    texts, unread = {}, []
    for path in map(os.path.normpath, paths):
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
        for name in sorted(names):
            if name.lower().endswith(_SUFFIXES) and not name.startswith(".") and Path(parent, name).is_file():
                yield str(Path(parent, name))
