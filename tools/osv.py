"""Serves OSV's vulnerability query API from a downloaded database, so pip-audit can run offline.

The database is osv.dev's export for one ecosystem (``PyPI/all.zip``): a zip file with a JSON
document per vulnerability.
"""

import json
import zipfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, Final

from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version

ECOSYSTEM: Final = "PyPI"
_BEGINNING: Final = "0"

Database = Mapping[str, Sequence[Any]]
"""Canonical name of a package -> the documents that name it."""


def read_database(file: Path) -> Database:
    """Read an OSV export.

    Raises:
        OSError, ValueError, zipfile.BadZipFile: The file is not a readable export for PyPI.
    """
    found: dict[str, list[Any]] = defaultdict(list)
    with zipfile.ZipFile(file) as archive:
        for name in archive.namelist():
            document = json.loads(archive.read(name))
            for package in {_name(affected) for affected in document.get("affected", ())} - {""}:
                found[package].append(document)
    if not found:
        raise ValueError(f"it says nothing about packages of {ECOSYSTEM}")
    return found


def known_about(database: Database, package: str, version: str) -> list[Any]:
    """Return the documents that concern a version of a package."""
    name = canonicalize_name(package)
    return [
        document
        for document in database.get(name, ())
        if any(_name(each) == name and _concerns(each, Version(version)) for each in document["affected"])
    ]


def _name(affected: Any) -> str:
    package = affected.get("package", {})
    return canonicalize_name(package["name"]) if package.get("ecosystem") == ECOSYSTEM else ""


def _concerns(affected: Any, version: Version) -> bool:
    """Return True if a version is listed, or in a range: from an ``introduced`` to the next end."""
    if any(_read(each) == version for each in affected.get("versions", ())):
        return True
    for kept in affected.get("ranges", ()):
        if kept["type"] == "GIT":
            continue
        inside = False
        events = [(_read(value), kind) for event in kept["events"] for kind, value in event.items()]
        for at, kind in sorted((at, kind) for at, kind in events if at is not None):
            if at < version or (at == version and kind != "last_affected"):
                inside = kind == "introduced"
        if inside:
            return True
    return False


def _read(version: str) -> Version | None:
    try:
        return Version(version)
    except InvalidVersion:  # a name older than PEP 440
        return None


@contextmanager
def serve(database: Database) -> Iterator[str]:
    """Serve osv.dev's query API during the block, and yield its URL."""

    class Answers(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            known = known_about(database, asked["package"]["name"], asked["version"])
            body = json.dumps({"vulns": known} if known else {}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: object) -> None:
            """Suppress the access log."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Answers) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1/query"
        finally:
            server.shutdown()
