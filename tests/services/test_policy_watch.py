"""Tests that policies follow a watched directory, despite file changes, watcher failures and
conflicts.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from cilia.cli.localcluster.processes import MAX_PAYLOAD_BYTES
from cilia.client.status.checks import check_policies
from cilia.client.status.report import Level
from cilia.contracts.history import HistoryQuery, PolicyHistory
from cilia.contracts.inspection import PolicySummary
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged, PolicyFile, SyncPolicies
from cilia.contracts.tables import PolicyObject
from cilia.runtime.errors import Refused
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.operator.findings import policy_warnings
from tests.services.test_policy_explain import policy_service

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: %s, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: %s}}, ingress: [{}]}
"""
BROKEN = POLICY + "]"


def key(name: str) -> str:
    return f"CiliumNetworkPolicy/shop/{name}"


async def held(stage: Harness) -> dict[str, PolicyObject]:
    """Return the policies in etcd by name."""
    records, _ = await stage.kvstore.range(Keys(stage.cluster).policies)
    rows = [msgspec.json.decode(record.value, type=PolicyObject) for record in records]
    return {row.name: row for row in rows}


async def until(stage: Harness, wanted: set[str]) -> None:
    async with asyncio.timeout(60):
        while set(await held(stage)) != wanted:  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def sync(stage: Harness, **fields: object) -> PoliciesChanged:
    return await ask(stage.bus, "policy", "sync", SyncPolicies("me", **fields), PoliciesChanged)  # type: ignore[arg-type]


def watch(stage: Harness, directory: Path, *arguments: str) -> "subprocess.Popen[str]":
    words = ("--nats", stage.nats.url, "--cluster", stage.cluster, "policy", "watch", str(directory), *arguments)
    command = [sys.executable, "-m", "cilia.cli.commands.cli", *words]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@asynccontextmanager
async def watching(stage: Harness, directory: Path) -> AsyncIterator[Callable[[str], Awaitable[None]]]:
    """Watch for the block; yields what waits until the watcher has said something."""
    process = watch(stage, directory, "--debounce", "0.2")
    assert process.stderr is not None
    errors = process.stderr

    async def says(text: str) -> None:
        async with asyncio.timeout(60):
            while text not in await asyncio.to_thread(errors.readline):
                pass

    try:
        yield says
    finally:
        process.terminate()
        await asyncio.to_thread(process.communicate)


async def test_policies_follow_file_changes_and_deletions_in_watched_directory(stage: Harness, tmp_path: Path) -> None:
    directory = tmp_path / "policies"
    directory.mkdir()
    (directory / "web.yaml").write_text(POLICY % ("web", "web"))
    (directory / "notes.txt").write_text("no policy")
    async with policy_service(stage):
        await ask(stage.bus, "policy", "apply", ApplyPolicies(POLICY % ("other", "other")), PoliciesChanged)
        async with watching(stage, directory):
            await until(stage, {"web", "other"})
            for name in ("db", "cart"):
                (directory / f"{name}.yaml").write_text(POLICY % (name, name))
                await asyncio.sleep(0.05)
            (directory / "web.yaml").unlink()
            await until(stage, {"db", "cart", "other"})
        history = await ask(stage.bus, "policy", "history", HistoryQuery(), PolicyHistory)
        assert {step.key for step in history.rows[0].change.steps} == {key("db"), key("cart"), key("web")}
        assert history.rows[0].change.cause == f"watch {directory}"


async def test_policies_of_broken_watched_file_survive_watcher_restart(stage: Harness, tmp_path: Path) -> None:
    directory = tmp_path / "policies"
    directory.mkdir()
    for name in ("web", "db"):
        (directory / f"{name}.yaml").write_text(POLICY % (name, name))
    async with policy_service(stage):
        async with watching(stage, directory) as says:
            await until(stage, {"web", "db"})
            before = await held(stage)
            (directory / "web.yaml").write_text(BROKEN % ("web", "changed"))
            (directory / "cart.yaml").write_text(POLICY % ("cart", "cart"))
            await says("is not valid YAML")
            await until(stage, {"web", "db", "cart"})
            assert (await held(stage))["web"] == before["web"]
        (directory / "db.yaml").unlink()
        async with watching(stage, directory) as says:
            await says("web.yaml")
            await until(stage, {"web", "cart"})
            assert (await held(stage))["web"] == before["web"]
            (directory / "web.yaml").write_text(POLICY % ("web", "mended"))
            (directory / "cart.yaml").unlink()
            await until(stage, {"web"})
        assert "mended" in (await held(stage))["web"].document


async def test_missing_watched_policy_directory_deletes_no_policies(stage: Harness, tmp_path: Path) -> None:
    directory = tmp_path / "policies"
    directory.mkdir()
    (directory / "web.yaml").write_text(POLICY % ("web", "web"))
    async with policy_service(stage), watching(stage, directory):
        await until(stage, {"web"})
        directory.rename(tmp_path / "elsewhere")
        await asyncio.sleep(1.5)
        assert set(await held(stage)) == {"web"}


async def test_policy_watch_with_once_flag_applies_valid_files_despite_invalid_ones(
    stage: Harness, tmp_path: Path
) -> None:
    (tmp_path / "web.yaml").write_text(POLICY % ("web", "web"))
    (tmp_path / "db.json").write_text("{")
    async with policy_service(stage):
        process = watch(stage, tmp_path, "--once")
        output, errors = await asyncio.to_thread(process.communicate)
        assert (process.returncode, output) == (1, f"created   {key('web')}\n")
        assert "db.json" in errors
        assert set(await held(stage)) == {"web"}


async def test_policy_sync_needs_adopt_flag_to_take_over_manually_applied_policy(stage: Harness) -> None:
    async with policy_service(stage):
        await ask(
            stage.bus, "policy", "apply", ApplyPolicies(POLICY % ("web", "theirs"), author="eve"), PoliciesChanged
        )
        mine = (PolicyFile("web.yaml", POLICY % ("web", "mine")), PolicyFile("db.yaml", POLICY % ("db", "db")))
        with pytest.raises(Refused, match=f"{key('web')} was applied by eve"):
            await sync(stage, files=mine)
        assert set(await held(stage)) == {"web"}, "all or nothing"
        await sync(stage, files=mine, adopt=True)
        assert (await held(stage))["web"].owner == "me"
        with pytest.raises(Refused, match="is owned by me"):
            await ask(stage.bus, "policy", "sync", SyncPolicies("you", mine, adopt=True), PoliciesChanged)
        await ask(stage.bus, "policy", "sync", SyncPolicies("you", ()), PoliciesChanged)
        assert set(await held(stage)) == {"web", "db"}
        await ask(stage.bus, "policy", "apply", ApplyPolicies(POLICY % ("db", "by-hand")), PoliciesChanged)
        assert (await held(stage))["db"].owner == "me", "its owner puts it right again"
        changed = await sync(stage, files=mine)
        assert {change.key for change in changed.changes if change.action == "changed"} == {key("db")}
        await sync(stage, files=())
        assert await held(stage) == {}


async def test_duplicate_policy_error_names_both_files(stage: Harness) -> None:
    async with policy_service(stage):
        text = POLICY % ("web", "web")
        with pytest.raises(Refused, match=r"b.yaml: .* is also defined in a.yaml"):
            await sync(stage, files=(PolicyFile("a.yaml", text), PolicyFile("b.yaml", text)))


async def test_invalid_watched_policy_is_stored_without_invalid_parts_until_fixed(
    stage: Harness, tmp_path: Path
) -> None:
    async def once() -> tuple[int, str]:
        process = watch(stage, tmp_path, "--once")
        _, errors = await asyncio.to_thread(process.communicate)
        return process.returncode, errors

    wrong = POLICY.replace("[{}]", "[{fromCIDR: [ten]}, {fromEntities: [world]}]")
    (tmp_path / "a.yaml").write_text(f"{wrong % ('web', 'web')}---{POLICY % ('db', 'db')}")
    (tmp_path / "b.yaml").write_text(POLICY.replace("[{}]", "[{fromGroups: [{aws: {}}]}]") % ("cart", "cart"))
    (tmp_path / "c.yaml").write_text(POLICY % ("good", "good"))
    async with policy_service(stage):
        code, errors = await once()
        assert (code, "in which spec.ingress[0] allows nothing" in errors) == (1, True), errors
        rows = await held(stage)
        assert set(rows) == {"web", "db", "cart", "good"}
        assert '"ingress":[{},{"fromEntities":["world"]}]' in rows["web"].document
        await once()
        assert len((await ask(stage.bus, "policy", "history", HistoryQuery(), PolicyHistory)).rows) == 1
        (tmp_path / "a.yaml").write_text(POLICY % ("web", "web"))
        await once()
        assert "left-out" not in (await held(stage))["web"].document


async def sync_once(stage: Harness, directory: Path) -> tuple[int, str]:
    process = watch(stage, directory, "--once", "--owner", "me")
    _, errors = await asyncio.to_thread(process.communicate)
    return process.returncode, errors


async def test_synced_policy_with_conflicting_name_is_applied_under_alternate_name(
    stage: Harness, tmp_path: Path
) -> None:
    for file, name in (("a", "web"), ("b", "web"), ("c", "db")):
        (tmp_path / f"{file}.yaml").write_text(POLICY % (name, file))
    (tmp_path / "d.yaml").write_text("---".join([POLICY % ("x" * 253, "d")] * 3))
    async with policy_service(stage):
        await ask(stage.bus, "policy", "apply", ApplyPolicies(POLICY % ("db", "theirs")), PoliciesChanged)
        await sync(stage, files=(PolicyFile("b.yaml", POLICY % ("web", "old")),))
        code, errors = await sync_once(stage, tmp_path)
        assert (code, "is also defined in a.yaml" in errors, "the name db is taken" in errors) == (1, True, True)
        rows = await held(stage)
        apps = {
            name: json.loads(row.document)["spec"]["endpointSelector"]["matchLabels"]["app"]
            for name, row in rows.items()
        }
        assert (apps["web"], apps["db"], sorted(apps.values())) == ("b", "theirs", [*"abcddd", "theirs"])
        assert sum("another source or file also defines" in each for each in policy_warnings(rows).values()) == 4
        for file in "bcd":
            (tmp_path / f"{file}.yaml").unlink()
        assert (await sync_once(stage, tmp_path))[0] == 0
        assert {name: row.file for name, row in (await held(stage)).items()} == {"web": "a.yaml", "db": ""}


async def test_synced_cidr_group_with_conflicting_name_is_stored_under_alternate_name(
    stage: Harness, tmp_path: Path
) -> None:
    group = "apiVersion: cilium.io/v2\nkind: CiliumCIDRGroup\nmetadata: {name: bad}\nspec: {externalCIDRs: []}\n"
    (tmp_path / "a.yaml").write_text(group)
    (tmp_path / "b.yaml").write_text(group)
    async with policy_service(stage):
        assert "the name bad is taken" in (await sync_once(stage, tmp_path))[1]
        assert {row.file for row in (await held(stage)).values()} == {"a.yaml", "b.yaml"}


async def test_policy_change_over_etcd_transaction_limit_is_stored_in_parts(stage: Harness, tmp_path: Path) -> None:
    def write(prefix: str) -> set[str]:
        names = {f"{prefix}{number}" for number in range(130)}
        (tmp_path / "many.yaml").write_text("---".join(POLICY % (name, name) for name in names))
        return names

    (tmp_path / "z.yaml").write_text(POLICY.replace("ingress", "ingressDeny") % ("deny", "web"))
    async with policy_service(stage):
        await sync(stage, files=())
        names = write("old")
        code, errors = await sync_once(stage, tmp_path)
        assert (code, set(await held(stage))) == (0, {*names, "deny"}), errors
        names = write("new")
        (tmp_path / "z.yaml").write_text("{")
        (tmp_path / "wrong.yaml").write_text(POLICY.replace("[{}]", "[{fromCIDR: [ten]}]") % ("wrong", "db"))
        code, errors = await sync_once(stage, tmp_path)
        assert (code, set(await held(stage))) == (1, {*names, "deny", "wrong"}), errors
        history = await ask(stage.bus, "policy", "history", HistoryQuery(), PolicyHistory)
        assert key("deny") in {step.key for step in history.rows[-1].change.steps}
        assert not any(step.after for step in history.rows[0].change.steps), "deletions come last"


async def test_policy_directory_over_message_size_limit_is_stored_in_parts(stage: Harness, tmp_path: Path) -> None:
    (tmp_path / "web.yaml").write_text(POLICY % ("web", "web") + "#" * MAX_PAYLOAD_BYTES)
    async with policy_service(stage):
        await sync(stage, files=(PolicyFile("old.yaml", POLICY % ("old", "old")),))
        code, errors = await sync_once(stage, tmp_path)
        assert (code, set(await held(stage))) == (0, {"web"}), errors


async def test_watched_directory_is_exempt_from_policy_count_limit(
    stage: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("services.policy.changes.store.MAX_POLICIES", 1)
    for name in "abc":
        (tmp_path / f"{name}.yaml").write_text(POLICY % (name, name))
    async with policy_service(stage):
        await sync(stage, files=())
        _, errors = await sync_once(stage, tmp_path)
        assert set(await held(stage)) == {*"abc"}, errors
        with pytest.raises(Refused, match="the limit per cluster"):
            await ask(stage.bus, "policy", "apply", ApplyPolicies(POLICY % ("d", "d")), PoliciesChanged)


async def test_cilia_status_lists_unenforceable_policy_files_until_removed(stage: Harness, tmp_path: Path) -> None:
    async def warnings() -> list[str]:
        summary = await ask(stage.bus, "policy", "summary", Empty(), PolicySummary)
        return [str(each) for each in check_policies(summary) if each.level is not Level.OK]

    async def is_ok() -> bool:
        return not await warnings()

    (tmp_path / "a.yaml").write_text("{")
    (tmp_path / "b.yaml").write_text(
        POLICY.replace("CiliumN", "CiliumClusterwideN").replace("matchL", "l") % ("b", "b")
    )
    (tmp_path / "c.yaml").symlink_to("nowhere")
    async with policy_service(stage), watching(stage, tmp_path):
        await wait_until(warnings)
        assert f"{tmp_path}: a.yaml, b.yaml, c.yaml: not enforced" in (await warnings())[0]
        for name in "abc":
            (tmp_path / f"{name}.yaml").unlink()
        await wait_until(is_ok)
