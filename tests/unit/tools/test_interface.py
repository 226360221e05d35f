"""The interface check passes on today's code and on additions, and fails on a removal."""

import pytest
from msgspec import Struct

from cilia.aliases import ALIASES
from cilia.commands import grammar
from tools.interface.__main__ import collect_today, find_faults, main, read_accepted, read_releases
from tools.interface.comparison import find_removals
from tools.interface.inventory import format_inventory, parse_inventory
from tools.tree import ROOT

RELEASES = read_releases()


@pytest.fixture(scope="module")
def today():
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(ROOT)
        return collect_today(RELEASES)


@pytest.mark.parametrize("release", ["12a859c", "36902125"])
def test_nothing_of_a_release_is_removed(today, release):
    assert [*find_faults(RELEASES[release], today, read_accepted().get(release, ()))] == []


def test_removals_planted_in_the_code_fail_the_check(monkeypatch, capsys):
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr("sys.argv", ["interface"])
    monkeypatch.delitem(grammar.NOUNS, "top")
    monkeypatch.delitem(ALIASES["cilia.contracts.messages"], "Flow")
    monkeypatch.setattr("services.ipam.config.Config.OLD_NAMES", {})
    monkeypatch.setattr("cilia.contracts.messages.Revised", type("Revised", (Struct,), {}))
    assert main() == 1
    assert set(capsys.readouterr().out.splitlines()) >= {
        "interface of 36902125: removed: command cilia top",
        "interface of 12a859c: removed: python cilia.contracts.messages Flow",
        "interface of 12a859c: removed: settings ipam lease_seconds",
        "interface of 36902125: removed: arguments cilia.contracts.messages:Revised revision",
    }


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        ("programs", "cilia-agent"),
        ("command cilia policy apply", "--wait"),
        ("command cilia cluster up", "--routing=native"),
        ("json policy explain $.ingress", "suggestion"),
        ("settings agent", "nats.tls"),
        ("calls policy", "apply.*"),
        ("request policy.apply", "dry_run"),
        ("subjects", "cilia.v1.*.drift.*"),
        ("tables", "endpoints"),
        ("enum cilia.contracts.messages:ProblemCode", "BUSY=busy"),
        ("metrics", "cilium_drop_count_total"),
        ("labels cilium_drop_count_total", "reason"),
        ("helm $.images", "cilia"),
        ("routes", "GET:/api/flows"),
        ("grpc observer", "GetFlows"),
        ("members cilia.table.subscriber:TableSubscriber", "changes"),
    ],
)
def test_a_removal_of_any_kind_is_named_once(today, owner, name):
    without = today | {owner: [each for each in today[owner] if each != name]}
    assert [*find_removals(RELEASES["36902125"], without)] == [f"{owner} {name}"]


@pytest.mark.parametrize(
    ("now", "broken"),
    [
        ("a b= c= * d= e=", []),
        ("a= b= d=", []),
        ("a * d=", ["b"]),
        ("a c= b= * d=", ["b:moved"]),
        ("a * b= d=", ["b:moved"]),
        ("a b * d=", ["b:required"]),
        ("a b= * d= e", ["e:required"]),
    ],
)
def test_arguments_may_change_only_so_that_old_calls_work(now, broken):
    released, changed = ({"arguments m:f": f"( {each} )".split()} for each in ("a b= * d=", now))
    assert [*find_removals(released, changed)] == [f"arguments m:f {each}" for each in broken]


def test_an_accepted_removal_that_is_none_fails_the_check():
    faults = find_faults({"routes": ["a", "b"]}, {"routes": ["b", "c"]}, ["routes a", "routes b"])
    assert [*faults] == ["accepted.toml lists 'routes b', which is not removed"]


def test_an_inventory_reads_back_as_it_was_written(today):
    assert parse_inventory(format_inventory(today)) == today
