"""Tests that the policy commands show states that match real traffic, and the revision history."""

import re
import sys
from pathlib import Path

import pytest

from cilia.cli.localcluster.pod import Pod
from tests.cluster.commands.shell import Shell, isolate, pings

pytestmark = pytest.mark.cluster


def test_displayed_policy_state_matches_real_traffic(cilia: Shell, web: Pod, db: Pod) -> None:
    by_group = isolate("db", egress=[{"toGroups": [{"aws": {"region": "west"}}]}])
    for line, text, state, passes in (
        ("apply -f - --shadow", isolate("db"), "in shadow", True),
        ("policy promote shop/db", "", "in force", False),
        ("policy audit on shop/db", "", "audited", True),
        ("policy undo", "", "in force", False),
        ("policy audit on", "", "audited", True),
        ("policy undo", "", "in force", False),
        ("policy mode never", "", "off (mode never)", True),
        ("policy undo", "", "in force", False),
        ("apply -f - --allow-unenforced", by_group, "partly enforced", False),
    ):
        assert cilia(f"{line} --wait -o json", text).json["realisation"]["complete"]
        (shown,) = cilia("policy list -n shop -o json").json
        assert (shown["selects"], shown["state"], pings(web, db.ipv4)) == (1, state, passes), line


@pytest.mark.usefixtures("web")
def test_policy_selecting_no_endpoint_gets_label_suggestion(cilia: Shell) -> None:
    for options in ("--dry-run", ""):
        warned = cilia(f"apply -f - {options}", isolate("webs")).err
        assert "warning: shop/webs selects no endpoint: did you mean app=web?" in warned
    assert cilia("policy list").table[1][2:4] == ["0", "selects nobody"]
    for node in ("node1", "node3"):
        cilia.cluster.pod(node, "shop", node, {"app": "webs"})
    cilia.until("policy list", "2 in force")
    assert cilia("policy selectors").table[1:] == [["shop/webs", "subject", "app=webs, namespace=shop", "1", "2"]]


@pytest.mark.parametrize("revision", [1, -1, 10**9, 10**30])
@pytest.mark.parametrize("verb", ["wait", "rollback", "history"])
def test_policy_commands_reject_unknown_revision(cilia: Shell, verb: str, revision: int) -> None:
    assert f"revision {revision}: is not in 'cilia policy history'" in cilia(f"policy {verb} {revision}", code=2).err


def test_policy_history_records_author_and_reason_and_supports_undo(cilia: Shell, tmp_path: Path) -> None:
    (tmp_path / "cart.json").write_text(isolate("cart"))
    cilia("apply -f - --shadow -m 'to try'", isolate("vault"))
    for line in ("promote shop/vault", "audit on shop/vault", "mode always", f"watch {tmp_path} --once --owner git"):
        cilia(f"policy {line}")
    assert "warning: shop/cart is managed by 'cilia policy watch' (owner git)" in cilia(f"delete -f {tmp_path}").err
    causes = ["delete", "watch git", "mode always", "audit on", "promote", "apply in shadow: to try"]
    assert [row[2:4] for row in cilia("policy history --limit 6").table[1:]] == [["root", each] for each in causes]
    cilia("policy rollback 0")
    assert cilia("policy list -o json").json == []
    assert [row[3] for row in cilia("policy history --policy shop/vault").table[2:5]] == causes[3:]


def test_policy_edit_is_stored_unless_changed_concurrently(cilia: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    cilia("apply -f -", isolate("db"))
    monkeypatch.setenv("KUBE_EDITOR", "sed -i s/ingress/egress/")
    cilia("edit cnp db -n shop")
    other = f"{sys.executable} -m cilia.cli.commands.cli policy audit on shop/db --cluster {cilia.cluster.layout.name}"
    monkeypatch.setenv("KUBE_EDITOR", f"{other}; sed -i 's/app: db/app: mine/'")
    kept = Path(re.findall(r"your edits are saved in (\S+)", cilia("policy edit shop/db", code=1).err)[0])
    assert "app: mine" in kept.read_text()
    kept.unlink()
    stored = cilia("get cnp shop/db -o json").json
    assert stored["spec"] == {"endpointSelector": {"matchLabels": {"app": "db"}}, "egress": [{}]}


def test_policy_explain_and_blame_commands_accept_names_printed_by_other_commands(
    cilia: Shell, web: Pod, db: Pod
) -> None:
    cilia("apply -f - --wait", isolate("db"))
    for name in (
        "shop/web-1",
        "shop/web",
        web.ipv4,
        web.ipv6,
        f"node1/{web.endpoint.id}",
        web.endpoint.identity,
        "world",
    ):
        cilia(f"explain --from {name} --to shop/db --port 80 --expect denied")
        assert cilia(f"policy blame {name} shop/db 80/TCP -o json").json["origins"][0]["policy"].endswith("shop/db")
    cilia("explain shop/web shop/db 8/ICMP --expect allowed", code=1)
    cilia("apply -f - --wait", cilia("explain shop/web shop/db 8/ICMP --yaml").out)
    cilia("explain shop/web shop/db 8/ICMP --expect allowed")
    assert pings(web, db.ipv4)
