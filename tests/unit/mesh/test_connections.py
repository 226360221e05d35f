"""Tests that mesh connections change in transactions, and that no response or log has their
secrets.
"""

import asyncio
import logging
from datetime import UTC, datetime

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec.structs import replace

from cilia.contracts.identities import Numbering
from cilia.contracts.mesh import Remote
from cilia.contracts.mesh_service import Connect, Disconnect, PeerCredentials
from cilia.contracts.tables import Pool
from cilia.runtime.errors import Refused
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.mesh.home import encode, node, remote
from tests.unit.mesh.offers import GLOBAL
from tests.unit.mesh.replica import KEYS, populated, replica

B = remote("b", 2)


def credentials() -> PeerCredentials:
    key, name = Ed25519PrivateKey.generate(), x509.Name.from_rfc4514_string("CN=peer.a")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1).not_valid_before(
        datetime(2020, 1, 1, tzinfo=UTC)
    )
    pem = builder.not_valid_after(datetime(2100, 1, 1, tzinfo=UTC)).sign(key, None).public_bytes(Encoding.PEM).decode()
    return PeerCredentials(pem, pem, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode())


SECRET, NEWER = credentials(), credentials()


def stored(etcd: FakeEtcd) -> dict[str, Remote]:
    rows = (msgspec.json.decode(etcd.value(key) or b"", type=Remote) for key in etcd.keys(KEYS.remotes))
    return {each.membership.name: each for each in rows}


def test_mesh_connection_and_its_secret_are_written_to_etcd_only_on_change(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Connecting again with the same content writes nothing, and so causes no reconnection."""

    @in_fake_time
    async def run() -> None:
        etcd = populated()
        async with replica(etcd, leading=False) as one:
            revisions = [etcd.revision]
            for request in (Connect(B, SECRET, True), Connect(B, SECRET), Connect(B, SECRET), Connect(B, NEWER)):
                await one.connections.connect(request)
                revisions.append(etcd.revision)
            assert [each - revisions[0] for each in revisions] == [0, 0, 1, 1, 2]
            assert etcd.records[KEYS.remotes + "b"].mod_revision == etcd.revision
            assert [key for key, each in etcd.records.items() if b"PRIVATE" in each.value] == [KEYS.secrets + "b"]

    caplog.set_level(logging.DEBUG)
    run()
    assert "connected cluster b" in caplog.text
    assert "BEGIN" not in caplog.text + repr(Connect(B, SECRET))


@pytest.mark.parametrize(
    ("request_", "field"),
    [
        (Connect(replace(B, endpoints=())), "endpoints"),
        *((Connect(replace(B, endpoints=(each,))), "endpoints") for each in ("unix:1", "b", "b:0", "u:BEGIN@b:1")),
        (Connect(replace(B, drain_seconds=-1)), "drain_seconds"),
        (Connect(replace(B, forget_seconds=float("nan"))), "forget_seconds"),
        (Connect(B, replace(SECRET, authorities="")), "credentials.authorities"),
        (Connect(B, replace(SECRET, certificate=SECRET.key)), "credentials.certificate"),
        (Connect(B, replace(SECRET, key=SECRET.key[:60])), "credentials.key"),
        (Connect(B, replace(SECRET, key=NEWER.key)), "credentials.key"),
        (Connect(remote("b", 2, "0.0.0.0/0")), "pod_networks"),
        (Connect(remote("b", 2, "10.96.0.0/12")), "pod_networks"),
        (Connect(remote("b", 1, "10.2.0.0/16"), dry_run=True), "cluster_id"),
    ],
)
def test_invalid_mesh_connection_request_error_names_the_field(request_: Connect, field: str) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = populated()
        async with replica(etcd, leading=False) as one:
            one.shares.feed_services({"shop/web": GLOBAL}, ())
            with pytest.raises(Refused) as caught:
                await one.connections.connect(request_)
            assert caught.value.problem.field == field
            assert "BEGIN" not in str(caught.value)
            assert not etcd.keys(KEYS.mesh)

    run()


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        (KEYS.remotes + "c", encode(remote("c", 2, "10.3.0.0/16")), "clusters b and c both have ID 2"),
        (KEYS.pool("more"), encode(Pool("10.2.0.0/24", 26)), "overlap: 10.2.0.0/16 and 10.2.0.0/24"),
        (KEYS.numbering, encode(Numbering(2)), "has identities outside"),
    ],
)
def test_mesh_connect_request_is_revalidated_after_concurrent_change(key: str, value: bytes, reason: str) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = populated()
        async with replica(etcd, leading=False) as one:
            etcd.before_txn.append(lambda: etcd.set(key, value))
            with pytest.raises(Refused, match=reason):
                await one.connections.connect(Connect(B))

    run()


@in_fake_time
async def test_cluster_ineligible_for_mesh_can_update_credentials_but_not_add_remotes() -> None:
    etcd = populated()
    async with replica(etcd, leading=False) as one:
        await one.connections.connect(Connect(B, SECRET))
        etcd.set(KEYS.nodes + "n2", node("n2", 2, "vxlan:8472"))
        await asyncio.sleep(1)
        with pytest.raises(Refused, match="set the same routing mode on all agents"):
            await one.connections.connect(Connect(remote("c", 3)))
        await one.connections.connect(Connect(B, NEWER))
        assert etcd.value(KEYS.secrets + "b") == encode(NEWER)


@in_fake_time
async def test_draining_remote_cluster_keeps_its_cidrs_reserved_for_reconnect() -> None:
    etcd = populated()
    async with replica(etcd, leading=False) as one:
        await one.connections.connect(Connect(B))
        for grace, left in ((300, 300), (600, 300), (10, 10)):
            await one.connections.disconnect(Disconnect("b", grace))
            assert stored(etcd)["b"].leave_seconds == left
        with pytest.raises(Refused, match="both have ID 2"):
            await one.connections.connect(Connect(remote("c", 2)))
        await one.connections.connect(Connect(B))
        assert stored(etcd) == {"b": B}


@in_fake_time
async def test_immediate_mesh_disconnect_deletes_only_etcd_keys_of_that_cluster() -> None:
    etcd = populated()
    async with replica(etcd, leading=False) as one:
        for name, number in (("b", 2), ("b2", 3)):
            await one.connections.connect(Connect(remote(name, number), SECRET))
            etcd.set(f"{KEYS.remote_endpoints}{name}/n1/1", b"")
        await one.connections.disconnect(Disconnect("b", 0))
        assert etcd.keys(KEYS.mesh) == [KEYS.remote_endpoints + "b2/n1/1", KEYS.remotes + "b2"]
        assert etcd.keys(KEYS.secrets) == [KEYS.secrets + "b2"]


@in_fake_time
async def test_corrupt_stored_mesh_connection_does_not_block_connect_or_disconnect() -> None:
    etcd = populated()
    etcd.set(KEYS.remotes + "c", b"{")
    async with replica(etcd, leading=False) as one:
        await one.connections.connect(Connect(B))
        await one.connections.disconnect(Disconnect("c"))
        assert stored(etcd) == {"b": B}
