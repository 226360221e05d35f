"""Parses the list of flow exports in the format of Cilium's ``flowlogs.yaml``."""

import json
import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import PurePosixPath
from typing import Final, NamedTuple

from cilia.flows.hubble.json_lines import LineEncoder, read_filters
from cilia.flows.hubble.masks import read_mask
from cilia.manifests.documents import Document, Field, Mapping
from cilia.manifests.texts import read_documents
from cilia.runtime.errors import BadInput

MAX_EXPORTS: Final = 32
STDOUT: Final = "stdout"
DEFAULT_SIZE_MB: Final = 10
DEFAULT_BACKUPS: Final = 5
_FIELDS: Final = (
    *("name", "filePath", "fieldMask", "includeFilters", "excludeFilters", "end"),
    *("fileMaxSizeMb", "fileMaxBackups", "fileCompress", "fieldAggregate", "aggregationInterval"),
)


class DynamicExport(NamedTuple):
    """One entry of ``flowLogs``. Filters are in the form that :func:`read_filters` takes."""

    name: str
    path: str
    allow: str
    deny: str
    mask: tuple[str, ...]
    max_size_mb: int
    max_backups: int
    compresses: bool
    end_seconds: float
    """Unix time at which the export ends; infinite if it has no end."""


def find_exports(text: str, source: str) -> Field:
    """Return the field ``flowLogs`` of a file.

    Raises:
        BadPolicy: The file is not one YAML document with only that field.
    """
    documents = read_documents(text, source)
    if len(documents) != 1:
        Field(Document(source), "", None).refuse("must be one YAML document; 'flowLogs: []' ends all exports")
    (whole,) = documents
    if whole.value == {"flowLogs": None}:  # Cilium's chart renders an empty list like this
        return Field(whole.document, "flowLogs", [])
    return whole.mapping().only("flowLogs").require("flowLogs")


def read_exports(at: Field, *, directories: Sequence[str] = (), taken_path: str = "") -> list[DynamicExport]:
    """Read a list of exports.

    Args:
        directories: The directories below which files may be. If empty, any path is allowed.
        taken_path: The file of the static export.

    Raises:
        BadPolicy: Names the invalid field.
    """
    if len(at.items()) > MAX_EXPORTS:
        at.refuse(f"has more than {MAX_EXPORTS} exports")
    found = list[DynamicExport]()
    for body in (each.mapping().only(*_FIELDS) for each in at.items()):
        export = _read_export(body, directories)
        if any(each.name == export.name for each in found):
            body.require("name").refuse("another export has this name")
        if export.path == taken_path or any(each.path == export.path for each in found):
            body.require("filePath").refuse("another export writes to this file")
        found.append(export)
    return found


def _read_export(body: Mapping, directories: Sequence[str]) -> DynamicExport:
    if not (name := body.require("name").text()):
        body.require("name").refuse("must not be empty")
    is_instant = not re.search("[1-9]", body.read("aggregationInterval", lambda at: str(at.value), ""))
    if body.listed("fieldAggregate") and not is_instant:  # Cilium aggregates only with both fields
        body.require("fieldAggregate").refuse("Cilia does not aggregate exported flows; use fieldMask instead")
    export = DynamicExport(
        name,
        _read_path(body.require("filePath"), directories),
        allow=" ".join(body.each("includeFilters", _read_filter)),
        deny=" ".join(body.each("excludeFilters", _read_filter)),
        mask=body.read("fieldMask", _read_mask, ()),
        max_size_mb=body.read("fileMaxSizeMb", lambda at: at.integer(0, 1 << 20), 0) or DEFAULT_SIZE_MB,
        max_backups=body.read("fileMaxBackups", lambda at: at.integer(0, 10_000), 0) or DEFAULT_BACKUPS,
        compresses=body.read("fileCompress", Field.boolean, False),
        end_seconds=body.read("end", _read_time, float("inf")),
    )
    try:
        LineEncoder("", lambda _: (), allow=read_filters(export.allow), deny=read_filters(export.deny))
    except BadInput as error:  # the filters together exceed a limit
        body.at.refuse(str(error))
    return export


def _read_path(at: Field, directories: Sequence[str]) -> str:
    if (text := at.text()) == STDOUT:
        return text
    if not (re.fullmatch(r"(/[^/]+)+", text) and text.isprintable()) or {".", ".."} & {*text.split("/")}:
        at.refuse("must be stdout, or the absolute path of a file without '.' and '..'")
    if directories and not any(PurePosixPath(each) in PurePosixPath(text).parents for each in directories):
        at.refuse(f"must be below one of the directories for exports: {', '.join(directories)}")
    return text


def _read_filter(at: Field) -> str:
    text = json.dumps(at.mapping().at.value)
    try:
        read_filters(text)
    except ValueError as error:
        at.refuse(str(error).removeprefix("filter 1: "))
    return text


def _read_mask(at: Field) -> tuple[str, ...]:
    paths = tuple(each.text() for each in at.items())
    try:
        read_mask(paths)
    except BadInput as error:
        at.refuse(str(error))
    return paths


def _read_time(at: Field) -> float:
    try:
        time = datetime.fromisoformat(at.text())
    except ValueError:
        time = None
    if time is None or time.tzinfo is None:
        at.refuse("must be a time with its zone, such as 2030-01-31T18:00:00Z")
    return time.timestamp()
