"""The check of a store's format version."""

import pytest

from cilia.files.formats import FORMAT_VERSION, UNVERSIONED, UnsupportedFormat, check_format, check_json_format


@pytest.mark.parametrize("version", range(FORMAT_VERSION + 1))
def test_the_current_and_all_older_versions_are_accepted(version: int) -> None:
    assert {check_format("store", each) for each in (version, str(version), b"%d\n" % version)} == {version}


def test_a_newer_version_is_refused_with_the_store_and_both_versions() -> None:
    expected = f"etcd has format version {FORMAT_VERSION + 1}, but this release reads versions 1 to {FORMAT_VERSION}"
    with pytest.raises(UnsupportedFormat, match=expected):
        check_format("etcd", FORMAT_VERSION + 1)


@pytest.mark.parametrize("recorded", [b"", b"\xff", "v3", "3.1", "²", -1, "9" * 5000])
def test_a_version_that_is_not_a_number_is_refused(recorded: int | str | bytes) -> None:
    with pytest.raises(UnsupportedFormat):
        check_format("store", recorded)


def test_the_version_of_a_json_object_is_checked_whatever_its_other_fields_are() -> None:
    assert check_json_format("file", b'{"node": "a"}') == UNVERSIONED
    with pytest.raises(UnsupportedFormat, match="file has format version 99"):
        check_json_format("file", b'{"node": [1], "format_version": 99}')
