"""Secrets are encrypted in etcd, also after an upgrade, and fail closed without their key."""

import pytest
from msgspec.json import decode, encode

from cilia.bus.rpc.calls import serve
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.secrets import ApplySecret, Secret, SecretChanged
from cilia.runtime.pki.sealing import SECRETS_KEY, make_key, read_keys, seal, sealing_key_id
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.policy.secrets.store import SecretStore, StoredSecret
from tests.services.test_permissions import secure as secure
from tests.services.test_secrets import MARKER, run, wait_warning
from tests.services.test_secrets import cache as cache
from tests.unit.agent.loops import running

KEYS, SECRET = Keys("test"), Secret("shop/a", {"x": MARKER})
NAME = KEYS.policy_secrets + SECRET.name


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr("cilia.store.replica.vault.CHECK_SECONDS", 0.1)


async def stored(secure):
    return (await secure.stage.kvstore.get(NAME)).value


async def wait_for_key(secure, key):
    async def is_used():
        return sealing_key_id(await stored(secure)) == key

    await wait_until(is_used)


async def test_secrets_in_etcd_stay_readable_by_a_replica_without_the_key(secure):
    async def report_no_key(_):
        return OwnCertificate()

    async def is_serving():
        return not (await ask(ann, "policy", "certificate", Empty(), OwnCertificate)).pem

    (key,) = read_keys(secure.pki.path / "policy" / SECRETS_KEY)
    without_key = SecretStore(secure.stage.kvstore, KEYS)
    async with (
        secure.connected("admin.ann") as ann,
        secure.connected("policy") as old,
        running(lambda: serve(old, "policy", {"certificate": (Empty, report_no_key)})),
    ):
        await wait_until(is_serving)
        await ask(ann, "policy", "secret-apply", ApplySecret(SECRET, "ann", source_version="7"), SecretChanged)
        await wait_warning(ann, "policy", "not encrypted, because a replica lacks")
        assert decode(await stored(secure), type=StoredSecret).secret == SECRET
    await wait_for_key(secure, key)
    assert (await without_key.read()).rows == {"shop/a": StoredSecret(Secret("shop/a", {}), author="ann")}
    assert "policy: 0 encrypted, 1 not" in await run(secure, "secret decrypt")
    assert (await without_key.read()).rows["shop/a"].secret == SECRET
    assert '"encrypted":1,"clear":0' in "".join((await run(secure, "secret encrypt -o json")).split())
    async with secure.connected("admin.ann") as ann:
        await ask(ann, "policy", "secret-apply", ApplySecret(Secret("shop/b", {"x": MARKER}), "ann"), SecretChanged)
    latest = await secure.stage.kvstore.get(KEYS.policy_secrets + "shop/b")
    first = await secure.stage.kvstore.get(latest.key, revision=latest.create_revision)
    assert sealing_key_id(first.value) == key, "a new secret is never written in clear text"
    assert not secure.violations()


async def test_secret_is_empty_until_its_decryption_key_is_added(secure, cache, tmp_path):
    (lost := tmp_path / "lost.key").write_bytes(make_key())
    value = seal(read_keys(lost), NAME, encode(StoredSecret(SECRET)), {"secret": Secret("shop/a", {})})
    await secure.stage.kvstore.put_many([(NAME, value), (KEYS.secrets_version, b"")])
    other, file = Secret("shop/b", {"x": b"1"}), secure.pki.path / "policy" / SECRETS_KEY
    async with secure.connected("admin.ann") as ann:
        await ask(ann, "policy", "secret-apply", ApplySecret(other, "ann"), SecretChanged)
        await wait_warning(ann, "policy", "secret shop/a cannot be decrypted")
    await wait_until(lambda: cache.values() == {"shop/a": {}, "shop/b": other.items})
    assert await stored(secure) == value
    (own,) = read_keys(file)
    file.write_bytes(file.read_bytes() + lost.read_bytes())
    await wait_until(lambda: cache.values()["shop/a"] == SECRET.items)
    await wait_for_key(secure, own)
