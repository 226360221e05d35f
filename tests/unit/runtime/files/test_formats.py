"""The check of a store's format version."""

import pytest

from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, UnsupportedFormat, check_format, check_json_format


@pytest.mark.parametrize("version", range(FORMAT_VERSION + 1))
def test_current_and_older_storage_format_versions_are_accepted(version: int) -> None:
    assert {check_format("store", each) for each in (version, str(version), b"%d\n" % version)} == {version}


def test_newer_storage_format_error_names_data_store_and_both_versions() -> None:
    expected = f"etcd has format version {FORMAT_VERSION + 1}, but this release reads versions 1 to {FORMAT_VERSION}"
    with pytest.raises(UnsupportedFormat, match=expected):
        check_format("etcd", FORMAT_VERSION + 1)


@pytest.mark.parametrize("recorded", [b"", b"\xff", "v3", "3.1", "²", -1, "9" * 5000])
def test_non_numeric_storage_format_version_is_rejected(recorded: int | str | bytes) -> None:
    with pytest.raises(UnsupportedFormat):
        check_format("store", recorded)


def test_json_format_version_is_checked_regardless_of_other_fields() -> None:
    assert check_json_format("file", b'{"node": "a"}') == UNVERSIONED
    with pytest.raises(UnsupportedFormat, match="file has format version 99"):
        check_json_format("file", b'{"node": [1], "format_version": 99}')
