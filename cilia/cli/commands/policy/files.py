"""Finds and reads the manifest files that ``-f`` names, and reports their errors."""

import argparse
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar

from cilia.cli.commands.arguments import add_repeatable
from cilia.cli.commands.grammar import OBJECT_KINDS
from cilia.cli.commands.output import hint_if_slow, inform, warn
from cilia.client.formatting import count
from cilia.model.policy.language.manifests import Manifests, PolicyManifests
from cilia.model.policy.language.parse import ParsedPolicy
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.files.encoding import BadEncoding, decode_text

T = TypeVar("T")
SUFFIXES = (".yaml", ".yml", ".json")


class InvalidFiles(Failure):
    """The files contain errors, which have already been printed."""

    exit_code = 2

    def __init__(self, errors: int) -> None:
        super().__init__(f"{count(errors, 'error')}; nothing was changed")


def add_file_options(parser: argparse.ArgumentParser, *, required: bool, things: str = "policies") -> None:
    """Add ``-f``, ``--recursive`` and ``--strict``."""
    add_repeatable(
        parser,
        "-f",
        "--file",
        "--filename",
        dest="files",
        required=required,
        metavar="FILE",
        help=f"{things}: a file, a directory, or - for standard input; repeatable",
    )
    parser.add_argument("-R", "--recursive", action="store_true", help="also read subdirectories")
    parser.add_argument(
        "--strict", action="store_true", help=f"reject objects that are not {things} instead of skipping them"
    )


def read_policies(arguments: argparse.Namespace, *, allow_unenforced: bool = True) -> dict[str, ParsedPolicy]:
    """Read the policies of ``-f``."""
    return read_files(arguments, PolicyManifests(arguments.namespace, allow_unenforced, arguments.strict))


def read_files(
    arguments: argparse.Namespace, manifests: Manifests[T], finish: Callable[[], None] | None = None
) -> dict[str, T]:
    """Read the objects of ``-f`` like :func:`read_manifests`, and fail if there are none."""
    found = read_manifests(arguments.files, manifests, recursive=arguments.recursive, finish=finish)
    if not found:
        raise BadInput(", ".join(map(_source_name, arguments.files)), f"contains no {manifests.noun}")
    return found


def read_manifests(
    paths: Sequence[str], manifests: Manifests[T], *, recursive: bool = False, finish: Callable[[], None] | None = None
) -> dict[str, T]:
    """Read all files and directories, even after an error, and return their objects by key.

    Args:
        finish: Reads the postponed objects, after the last file.

    Raises:
        BadInput: A path is a URL, or a directory without manifests.
        InvalidFiles: The files have errors, which are printed.
    """
    texts, unreadable = {}, []
    for file in dict.fromkeys(file for path in paths for file in _list_files(path, recursive=recursive)):
        try:
            texts[_source_name(file)] = read_file(file)
        except BadInput as error:
            unreadable.append(error)
    with hint_if_slow(f"reading {count(len(texts), 'file')}"):
        for source, text in texts.items():
            manifests.read(source, text)
    if finish:
        finish()
    for skipped in manifests.skipped:
        is_known = skipped.rpartition(": ")[2] in set(OBJECT_KINDS.values()) - {"ConfigMap", "Namespace"}
        hint = "; 'cilia apply', 'delete' and 'validate' accept all kinds of objects" if is_known else ""
        hint += "; 'cilia secret apply' stores it" if skipped.endswith(": Secret") else ""
        warn(f"{skipped} is not a {manifests.noun} and was skipped{hint}")
    for text in manifests.warnings:
        warn(text)
    if errors := [*unreadable, *manifests.errors]:
        inform("\n".join(map(str, errors)))
        raise InvalidFiles(len(errors))
    return manifests.objects


def join_documents(documents: Iterable[str]) -> str:
    """Combine JSON documents into one ``List`` object."""
    return f'{{"kind":"List","items":[{",".join(documents)}]}}'


def _source_name(path: str) -> str:
    return "<stdin>" if path == "-" else path


def _list_files(path: str, *, recursive: bool) -> Iterator[str]:
    if "://" in path:
        raise BadInput(path, "URLs are not supported; use a pipe: curl -fsS URL | cilia apply -f -")
    if path == "-" or not Path(path).is_dir():
        yield path
        return
    below = (each.relative_to(path) for each in Path(path).glob("**/*" if recursive else "*") if not each.is_dir())
    found = sorted(each for each in below if each.suffix in SUFFIXES and "/." not in f"/{each}")  # skips hidden
    if not found:
        raise BadInput(
            path,
            f"no {', '.join(SUFFIXES)} file in this directory{'' if recursive else '; -R searches subdirectories'}",
        )
    yield from (str(path / each) for each in found)


def read_file(path: str) -> str:
    """Return the text of a file, or of standard input for ``-``.

    Raises:
        BadInput: The file cannot be read, or is not text.
    """
    try:
        return decode_text(sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes())
    except OSError as error:
        raise BadInput(path, error.strerror or str(error)) from error
    except BadEncoding as error:
        raise BadInput(_source_name(path), f"not a text file: {error}") from error
