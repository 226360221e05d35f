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
def test_a_version_is_known_by_its_range_or_by_name(database: Path, version: str, known: bool) -> None:
    assert bool(known_about(read_database(database), "pyyaml", version)) == known


def test_the_last_version_of_a_range_is_in_it_and_withdrawn_names_of_others_are_not(tmp_path: Path) -> None:
    ranges = [{"type": "ECOSYSTEM", "events": [{"introduced": "1"}, {"last_affected": "1.5"}]}, {"type": "GIT"}]
    document = {"id": "A", "affected": [{"package": {"ecosystem": "PyPI", "name": "one"}, "ranges": ranges}]}
    found = read_database(write(tmp_path / "all.zip", document, {"id": "B"}))
    assert [bool(known_about(found, "one", version)) for version in ("0.9", "1", "1.5", "1.5.1")] == [0, 1, 1, 0]
    assert known_about(found, "uvloop", "0.23.0") == []


def test_what_a_database_knows_is_named(database: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert scan.main(["--database", str(database), "--sbom", str(tmp_path / "sbom.json")]) == 1
    said = capsys.readouterr().out
    assert "VULNERABLE pyyaml 6.0.3: PYSEC-1" in said
    assert "1 known vulnerabilities" in said
    urls = {each["purl"] for each in json.loads((tmp_path / "sbom.json").read_text())["components"]}
    assert "pkg:pypi/pyyaml@6.0.3" in urls
    assert {url.partition("@")[0] for url in urls} & {"pkg:npm/preact", "pkg:npm/vite"} == {"pkg:npm/preact"}


def test_where_nobody_answers_nothing_is_known(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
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


def test_a_package_that_was_passed_over_is_no_healthy_one() -> None:
    with pytest.raises(scan.CannotAsk):
        scan.audit([scan.Package("pyyaml", "no version", "pkg:pypi/pyyaml")], "http://127.0.0.1:9/v1/query")
