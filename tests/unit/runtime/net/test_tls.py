"""Tests reloading TLS credentials whose files are partly updated, invalid or missing."""

import os
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY, Credentials


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return make_credentials(tmp_path / "pki", "test").path / "ipam"


def renew(directory: Path) -> dict[str, bytes]:
    """Return a new pair, and leave the old one where it is."""
    old = {name: (directory / name).read_bytes() for name in (CERTIFICATE, KEY)}
    make_credentials(directory.parent, "test").issue([Principal(Role.IPAM)], (), datetime.now(UTC))
    new = {name: (directory / name).read_bytes() for name in (CERTIFICATE, KEY)}
    for name, data in old.items():
        (directory / name).write_bytes(data)
    return new


def test_tls_key_pair_is_reloaded_once_both_files_are_updated(directory: Path) -> None:
    credentials, new = Credentials(directory), renew(directory)
    old = credentials.pair()
    (directory / CERTIFICATE).write_bytes(new[CERTIFICATE])
    assert credentials.pair() == old
    (directory / KEY).write_bytes(new[KEY])
    assert credentials.pair().key == new[KEY]


@pytest.mark.parametrize("name", [CA_FILE, CERTIFICATE, KEY])
def test_last_good_tls_credentials_are_kept_when_files_are_invalid(
    directory: Path, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    credentials = Credentials(directory)
    good, content = credentials.pair(), (directory / name).read_bytes()
    for damaged in (b"", content[:100], b"\xff\xfe", os.urandom(300)):
        (directory / name).write_bytes(damaged)
        assert credentials.pair() == good
        assert isinstance(credentials.context(), ssl.SSLContext)
    (directory / name).unlink()
    assert credentials.pair() == good
    assert "keeping the previous ones" in caplog.text
    assert "PRIVATE" not in caplog.text


def test_missing_tls_credentials_error_names_directory(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match=f"{tmp_path} has no usable credentials"):
        Credentials(tmp_path).context()
