"""Tests the encryption of stored secrets, and the life of its key."""

from datetime import UTC, datetime

import pytest

from cilia.cli.localcluster.credentials import make_credentials
from cilia.runtime.errors import BadInput
from cilia.runtime.pki.directory import read_principals
from cilia.runtime.pki.sealing import SECRETS_KEY, CannotDecrypt, make_key, read_keys, seal, unseal

KEYS = {"a": bytes(32)}


def copies(path):
    return {each.parent.name: each.read_bytes() for each in path.rglob(SECRETS_KEY)}


def test_secret_decrypts_only_with_its_key_and_name():
    value = seal(KEYS, "shop/a", b"sesame", {})
    assert unseal({"newer": b"n" * 32, **KEYS}, "shop/a", value) == b"sesame"
    with pytest.raises(CannotDecrypt, match="damaged"):
        unseal(KEYS, "shop/b", value)
    with pytest.raises(CannotDecrypt, match="lacks the key a"):
        unseal({}, "shop/a", value)


def test_secret_encryption_key_survives_ca_rotation_revocation_and_loss_of_one_copy(tmp_path):
    pki, now = make_credentials(tmp_path, "test", "agent.n1", "admin.ann"), datetime.now(UTC)
    before = copies(tmp_path)
    assert before == dict.fromkeys(("authority", "policy", "mesh"), before["authority"])
    for step in (pki.prepare_authority, pki.switch_authority, pki.retire_authority):
        step(now)
    pki.revoke(read_principals(["policy"]), now)
    assert copies(tmp_path) == before
    (tmp_path / "authority" / SECRETS_KEY).unlink()
    pki.complete((), (), now)
    assert copies(tmp_path) == before


@pytest.mark.parametrize("content", [b"", b"\xff", b"c2hvcnQ=\n", b"A" * 43 + b"=\n!\n"])
def test_corrupt_secret_encryption_key_file_does_not_overwrite_other_copies(tmp_path, content):
    make_credentials(tmp_path, "test")
    (tmp_path / "authority" / SECRETS_KEY).write_bytes(content)
    before = copies(tmp_path)
    with pytest.raises(BadInput, match="one key per line"):
        make_credentials(tmp_path, "test")
    assert copies(tmp_path) == before


def test_secret_encryption_key_file_may_have_bom_and_editor_line_endings(tmp_path):
    (tmp_path / SECRETS_KEY).write_bytes(b"\xef\xbb\xbf" + (make_key() + make_key()).replace(b"\n", b" \r\n\r\n"))
    assert len(read_keys(tmp_path / SECRETS_KEY)) == 2
