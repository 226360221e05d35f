"""Tests that the images' vulnerability scan reports known issues and never treats missing data as
clean.
"""

import json
import zipfile
from pathlib import Path
from typing import Any

import pytest

from tools import scan
from tools.osv import known_about, read_database

DOCUMENT = {
    "schema_version": "1.0.0",
    "id": "PYSEC-1",
    "affected": [
        {
            "package": {"ecosystem": "PyPI", "name": "PyYAML"},
            "ranges": [{"type": "ECOSYSTEM", "events": [{"introduced": "0"}, {"fixed": "1.10"}, {"introduced": "2"}]}],
            "versions": ["1.11b1", "not a version"],
        },
        {"package": {"ecosystem": "npm", "name": "uvloop"}, "versions": ["0.23.0"]},
    ],
}


@pytest.fixture
def database(tmp_path: Path) -> Path:
    return write(tmp_path / "all.zip", DOCUMENT)


def write(file: Path, *documents: Any) -> Path:
    with zipfile.ZipFile(file, "w") as archive:
        for number, document in enumerate(documents):
            archive.writestr(f"{number}.json", json.dumps(document))
    return file


@pytest.mark.parametrize(
    ("version", "known"),
    [("0.1", True), ("1.9", True), ("1.10", False), ("1.11b1", True), ("1.11", False), ("2", True), ("6.0.3", True)],
)
def test_vulnerable_version_is_matched_by_range_or_explicit_list(database: Path, version: str, known: bool) -> None:
    assert bool(known_about(read_database(database), "pyyaml", version)) == known


def test_security_advisory_range_includes_last_affected_version(tmp_path: Path) -> None:
    ranges = [{"type": "ECOSYSTEM", "events": [{"introduced": "1"}, {"last_affected": "1.5"}]}, {"type": "GIT"}]
    document = {"id": "A", "affected": [{"package": {"ecosystem": "PyPI", "name": "one"}, "ranges": ranges}]}
    found = read_database(write(tmp_path / "all.zip", document, {"id": "B"}))
    assert [bool(known_about(found, "one", version)) for version in ("0.9", "1", "1.5", "1.5.1")] == [0, 1, 1, 0]
    assert known_about(found, "uvloop", "0.23.0") == []


def test_image_scan_reports_vulnerabilities_from_database(
    database: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert scan.main(["--database", str(database), "--sbom", str(tmp_path / "sbom.json")]) == 1
    said = capsys.readouterr().out
    assert "VULNERABLE pyyaml 6.0.3: PYSEC-1" in said
    assert "1 known vulnerabilities" in said
    urls = {each["purl"] for each in json.loads((tmp_path / "sbom.json").read_text())["components"]}
    assert "pkg:pypi/pyyaml@6.0.3" in urls
    assert {url.partition("@")[0] for url in urls} & {"pkg:npm/preact", "pkg:npm/vite"} == {"pkg:npm/preact"}


def test_image_scan_fails_if_vulnerability_source_is_unavailable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "damaged.zip").write_text("no zip")
    ways = (
        ("--service", "http://127.0.0.1:9/v1/query"),
        ("--database", str(tmp_path / "damaged.zip")),
        ("--database", str(write(tmp_path / "empty.zip"))),
        ("--database", str(tmp_path / "missing.zip")),
    )
    for way in ways:
        assert scan.main(way) == 3
        said = capsys.readouterr().out
        assert f"NOT KNOWN whether they have vulnerabilities: {way[1]}" in said
        assert "known vulnerabilities in" not in said


def test_vulnerability_scan_does_not_report_skipped_package_as_clean() -> None:
    with pytest.raises(scan.LookupFailed):
        scan.audit([scan.Package("pyyaml", "no version", "pkg:pypi/pyyaml")], "http://127.0.0.1:9/v1/query")
