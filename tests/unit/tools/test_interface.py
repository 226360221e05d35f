"""The interface check passes on additions, and fails on a removal or a changed type."""

from collections.abc import Iterable, Sequence
from typing import Literal

import pytest
from msgspec import Struct, defstruct

from cilia.cli.commands import grammar
from cilia.client.api import Client
from cilia.contracts.ids import Revision
from services.ipam.config import Config
from tools.interface.__main__ import RELEASE, collect_today, find_faults, main, read_accepted
from tools.interface.comparison import find_removals
from tools.interface.inventory import format_inventory, parse_inventory
from tools.interface.kinds import Direction, describe_annotation, describe_schema
from tools.interface.type_changes import find_type_changes
from tools.tree import ROOT

RELEASED = parse_inventory(RELEASE.read_text())


@pytest.fixture(scope="module")
def today():
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(ROOT)
        return collect_today(RELEASED)


def test_released_public_api_has_no_removals_or_type_changes(today):
    assert [*find_faults(RELEASED, today, read_accepted())] == []


def test_injected_breaking_changes_fail_api_compatibility_check(monkeypatch, capsys):
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr("sys.argv", ["interface"])
    monkeypatch.delitem(grammar.COMMANDS, "top")
    monkeypatch.delattr("cilia.contracts.watches.WATCH_NODES")
    monkeypatch.setattr("cilia.contracts.messages.Revised", type("Revised", (Struct,), {}))
    monkeypatch.setattr("cilia.contracts.messages.Empty", defstruct("Empty", [], array_like=True))
    monkeypatch.setitem(Client.apply.__annotations__, "return", str)
    monkeypatch.setitem(Config.__annotations__, "pools", str)
    assert main() == 1
    assert set(capsys.readouterr().out.splitlines()) >= {
        "interface: removed: command cilia top",
        "interface: removed: python cilia.contracts.watches WATCH_NODES",
        "interface: removed: arguments cilia.contracts.messages:Revised revision",
        "interface: changed: cilia.contracts.messages:Empty $ was object, is array",
        "interface: changed: cilia.client.api:Client.apply return was cilia.client.api.Applied, is str",
        "interface: changed: settings ipam pools was tuple, is str",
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
def test_api_compatibility_check_reports_each_removal_once(today, owner, name):
    without = today | {owner: [each for each in today[owner] if each != name]}
    assert [*find_removals(today, without)] == [f"{owner} {name}"]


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
def test_api_compatibility_check_allows_only_backward_compatible_signature_changes(now, broken):
    released, changed = ({"arguments m:f": f"( {each} )".split()} for each in ("a b= * d=", now))
    assert [*find_removals(released, changed)] == [f"arguments m:f {each}" for each in broken]


def test_api_compatibility_check_fails_if_json_string_becomes_object_or_array():
    released = {"output json version $": ["*:string"]}
    today = {"output json version $": ["cilia:string", "components:object", "problems:array"]}
    assert [*find_type_changes(released, today)] == [
        "json version $ components was string, is object",
        "json version $ problems was string, is array",
    ]


@pytest.mark.parametrize(
    ("before", "after", "allowed"),
    [
        (int, Revision, "input output exchanged"),
        (int, str, ""),
        (int, bool, ""),
        (int, float, "input"),
        (int, int | None, "input"),
        (Sequence[int], Iterable[int], "input"),
        (Sequence[int], list[int], "output"),
        (dict[str, list[int]], dict[str, list[str]], ""),
        (tuple[int, int], tuple[int, int, int], ""),
        (str, Literal["a"], "output"),
        ({"type": "string"}, {"type": ["string", "null"]}, "input"),
        ({"enum": ["a", "b"]}, {"enum": ["a"]}, "output exchanged"),
        ({"enum": ["a"]}, {"enum": ["a", "b"]}, "input output exchanged"),
        ({"items": {"properties": {"a": {"type": "integer"}}}}, {"items": {"properties": {"a": {}}}}, "input"),
    ],
)
def test_api_compatibility_check_lets_input_types_only_widen_and_outputs_only_narrow(before, after, allowed):
    def inventory(direction, kind):
        if not isinstance(kind, dict):
            return {f"{direction} f": [*describe_annotation("a", kind)]}
        facts = [*describe_schema(direction, "helm", "$", kind, {})]
        return {owner: [word for other, word in facts if other == owner] for owner, _ in facts}

    passed = [each for each in Direction if not [*find_type_changes(inventory(each, before), inventory(each, after))]]
    assert passed == allowed.split()


def test_api_compatibility_check_fails_on_unused_removal_exemption():
    faults = find_faults({"routes": ["a", "b"]}, {"routes": ["b", "c"]}, ["removed: routes a", "removed: routes b"])
    assert [*faults] == ["accepted.toml lists 'removed: routes b', which matches nothing"]


def test_public_api_inventory_round_trips_through_serialization(today):
    assert parse_inventory(format_inventory(today)) == today
