"""Tests what a backup contains, what a restore reports, and its entry in the policy history."""

import json
from contextlib import asynccontextmanager

import pytest
from msgspec.json import encode

from cilia.cli.commands.admin.protections import ProtectionState, describe_needed_keys, describe_weakening
from cilia.cli.commands.cli import main
from cilia.contracts.keys import Keys
from cilia.contracts.service_objects import ServiceObject, ServiceSpec, ServiceType
from cilia.contracts.services import Balancing
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.enforcement import KEY, Enforcement
from cilia.runtime.pki.sealing import seal
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.kvstore.database import open_database
from cilia.store.kvstore.snapshot import save_snapshot
from cilia.store.replica.history import History
from laboratory.programs.servers import start_etcd
from services.policy.history.restores import RestoreLog
from tests.unit.cli.commands.test_restore import restore, save

KEYS = Keys("test")
POLICY, SECRET = KEYS.policy("NetworkPolicy/shop/web"), KEYS.policy_secrets + "shop/a"


def policy(document="{}", author=""):
    return encode(PolicyObject("", "", "", document, author))


def service(*ranges):
    options = Balancing(source_ranges=ranges)
    spec = ServiceSpec(namespace="shop", name="web", ports=(), type=ServiceType.LOAD_BALANCER, balancing=options)
    return encode(ServiceObject(spec, json.dumps(ranges)))


@pytest.mark.parametrize(
    ("key", "now", "then", "text"),
    [
        (POLICY, policy(), None, "policy NetworkPolicy/shop/web is removed"),
        (POLICY, policy(), policy('{"spec":{}}'), "returns to an earlier version"),
        (POLICY, None, policy(), "deleted policy"),
        (POLICY, b"\xff", policy(), "cannot be compared"),
        (KEYS.policy(KEY), None, policy(Enforcement(audit=True).document), "to 'mode default, audit on'"),
        (KEYS.services + "Service/shop/web", service("10.0.0.0/8"), service(), "/8 to LoadBalancer for all sources"),
        (SECRET, b"1", b"2", "returns to the backup's value"),
        (KEYS.remotes + "west", None, b"{}", "disconnected cluster west is connected again"),
        (KEYS.nodes + "n1", None, b"{}", "deleted node n1 returns"),
        (KEYS.clear_secrets("policy"), None, b"", "unencrypted again"),
    ],
)
def test_etcd_restore_reports_when_backup_weakens_security(key, now, then, text):
    (found,) = describe_weakening(*(ProtectionState({} if each is None else {key: each}) for each in (now, then)))
    assert text in found


def test_etcd_restore_does_not_report_changed_author_or_node_as_weaker_security():
    now = ProtectionState({POLICY: policy(author="ann"), KEYS.nodes + "n1": b"{}"})
    assert not list(describe_weakening(now, ProtectionState({POLICY: policy()})))


def test_backup_output_names_required_encryption_key_and_cleartext_secrets():
    values = {SECRET: seal({"0a1b": bytes(32)}, SECRET, b"", {}), KEYS.secrets + "west": b"{}", POLICY: policy()}
    clear, sealed = describe_needed_keys(ProtectionState(values))
    assert ("1 secret in clear text" in clear, "1 secret encrypted with the key 0a1b" in sealed) == (True, True)


async def test_etcd_restore_warns_if_it_cannot_compare_backup_with_existing_data(tmp_path, capsys):
    older, newer = await save(tmp_path, KEYS.nodes + "n1", "older"), await save(tmp_path, POLICY, "newer", policy())
    data, removed = tmp_path / "data", "policy NetworkPolicy/shop/web is removed"
    assert (restore(newer, data), "cannot compare" in capsys.readouterr().err) == (0, True)
    for options in (f"--data-dir={data} --dry-run", f"--compare-with={newer} --dry-run", f"--data-dir={data}"):
        assert (main(["restore", str(older), *options.split()]), removed in capsys.readouterr().err) == (0, True)
    (tmp_path / "etcd/member/snap/db").write_bytes(older.read_bytes()[:9000])
    assert (restore(newer, tmp_path / "etcd"), "cannot compare" in capsys.readouterr().err) == (0, True)


@asynccontextmanager
async def etcd_in(directory):
    with start_etcd(directory) as server:
        async with connect_kvstore(config := EtcdConfig(endpoints=(server.address,))) as etcd:
            yield etcd, config


async def test_etcd_backup_restores_completely_without_containing_old_secret_values(tmp_path):
    backup, rows = tmp_path / "backup", {f"{POLICY}{size}": b"p" * size for size in range(0, 20_000, 100)}
    async with etcd_in(tmp_path) as (etcd, config):
        await RestoreLog(etcd, KEYS).check()
        await etcd.put_many(rows.items())
        await etcd.put(SECRET, b"sesame" * 50_000)
        await etcd.compact(await etcd.put(SECRET, b"sesame"))
        await etcd.put_many([(SECRET, b"current"), (KEYS.secrets + "west", b"sesame")])
        await etcd.delete(KEYS.secrets + "west")
        expected = {each.key: each.value for each in (await etcd.range("cilia/"))[0]}
        await save_snapshot(config, backup)
    assert backup.read_bytes().count(b"sesame") == 0
    with open_database(backup) as database:
        assert database.current(b"cilia/") == expected
    assert restore(backup, tmp_path / "etcd") == 0
    async with etcd_in(tmp_path) as (etcd, _):
        assert {each.key: each.value for each in (await etcd.range("cilia/"))[0]} == expected
        log, history = RestoreLog(etcd, KEYS), History(etcd, KEYS.policy_revisions)
        for number, entries in ((0, 1), (0, 1), (1, 1), (2, 2)):  # history 1 is the same restore, noticed later
            etcd.begin_history(number)
            await log.check()
            assert [row.change.cause for row in await history.read()] == ["restore"] * entries
