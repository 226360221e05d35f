"""Tests that kubectl-style commands and flags behave as kubectl users expect."""

import shlex

import pytest
import yaml
from msgspec.structs import replace

from cilia.contracts.policies import ChangeAction
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, IDENTITIES, LOCAL, NODES, POLICIES, TEXT, changed, policy_row

DB, WEB, LAB = "CiliumNetworkPolicy/shop/db", "CiliumNetworkPolicy/shop/web", "NetworkPolicy/lab/all"
HABITS = {
    "get endpoints -o name": "default/probe shop/db shop/web",
    "get pods -A -o name": "default/probe shop/db shop/web",
    "get ep -n shop -o name": "shop/db shop/web",
    "-n shop get cep -oname": "shop/db shop/web",
    "get -nshop po --output=name": "shop/db shop/web",
    "endpoints --namespace=shop -o=name": "shop/db shop/web",
    "endpoint --cluster shop list -n default -o name": "default/probe",
    "endpoint list -n default -o name --cluster shop": "default/probe",
    "get ep web -n shop db -o name": "shop/web shop/db",
    "get ep/web -n shop -o name": "shop/web",
    "describe pod web -n shop -o name": "shop/web",
    "get ep -l app=web -o name": "shop/web",
    "get ep -l app==web -o name": "shop/web",
    "get ep -l app!=web -o name": "default/probe shop/db",
    "get ep -l app,app!=web -o name": "shop/db",
    "get ep -l '!app' -o name": "default/probe",
    "get ep --selector 'app in (db, cart)' -o name": "shop/db",
    "get ep -l 'app notin (db)' -o name": "default/probe shop/web",
    "get ep web -n shop -o jsonpath={.ipv4}": "10.244.0.2",
    "get ep -o jsonpath={.items[*].name}": "probe db web",
    "get ep -o jsonpath={.items[-1].id}": "7",
    """get ep -o jsonpath='{.items[?(@.node=="node2")].name}'""": "db",
    r"""get no -o jsonpath='{range .items[*]}{.name}={.ipv4}{"\n"}{end}'""": "node1=172.31.0.11 node2=172.31.0.12",
    r"get cnp shop/web -o jsonpath='{.metadata.annotations.cilia\.io/shadow}'": "true",
    "get cnp shop/web -o jsonpath={.spec.endpointSelector}": '{"matchLabels":{"app":"web"}}',
    "get nodes -l zone=a -o name": "node1",
    "get identities -n shop -l app=db -o name": "400",
    "get ips -n default -o name": "fd00:10::3",
    "get policies -o name": f"{LAB} {DB} {WEB}",
    "get cnp -A -o name": f"{DB} {WEB}",
    "get netpol -o name": LAB,
    "get networkpolicies -n shop -o name": "",
    "get pol -l team=x -o name": LAB,
    "label pod web -n shop tier=x old- --overwrite -o name": "shop/web",
    "apply -f -": f"created {DB}",
    "apply --filename=- --dry-run=server": f"unchanged {DB}",
    "apply --dry-run -f -": f"unchanged {DB}",
    "apply -f - --dry-run=client": f"valid {DB}",
    "delete -f -": f"deleted {DB}",
    "delete cnp db web -n shop": f"deleted {DB} deleted {WEB}",
    "delete cnp/db -n shop -o name": DB,
    "delete cnp --all -n shop": f"deleted {DB} deleted {WEB}",
    "delete cnp --all": "",
    "delete netpol -n lab -l team=x": f"deleted {LAB}",
    "delete cnp gone -n shop --ignore-not-found": "",
}


@pytest.fixture
def shop(cluster: FakeCluster) -> FakeCluster:
    lab = policy_row("all", kind="NetworkPolicy", namespace="lab")
    policies = POLICIES | {LAB: replace(lab, document='{"metadata":{"labels":{"team":"x"}}}')}
    cluster.tables = {"nodes": NODES, "endpoints": ENDPOINTS, "identities": IDENTITIES, "policies": policies}
    cluster.answers = {
        "node.node1.endpoint-get": LOCAL,
        "node.node1.endpoint-label": LOCAL,
        "request.policy.apply": lambda asked: changed((DB, ChangeAction("unchanged" if asked.dry_run else "created"))),
        "request.policy.delete": lambda asked: changed(*((key, ChangeAction.DELETED) for key in asked.keys)),
    }
    return cluster


@pytest.mark.parametrize("line", HABITS)
def test_kubectl_style_command_prints_expected_output(shop: FakeCluster, line: str) -> None:
    run = shop.run(*shlex.split(line), text=TEXT)
    assert (run.code, run.out.split()) == (0, HABITS[line].split()), run.err


@pytest.mark.parametrize("noun", ["nodes", "endpoints", "identities", "ips", "policies"])
def test_all_output_formats_list_same_objects(shop: FakeCluster, noun: str) -> None:
    things = shop.run("get", noun, "-o", "json").json
    assert yaml.safe_load(shop.run("get", noun, "-o", "yaml").out) == things
    assert len(shop.run("get", noun, "-o", "name").table) == len(things)
    assert len(shop.run("get", noun, "-o", "wide").table) == len(things) + 1


def test_cli_delete_with_dry_run_flag_deletes_nothing(shop: FakeCluster) -> None:
    assert shop.run("delete", "cnp", "--dry-run", "shop/db").out.startswith(f"deleted   {DB}\n--- ")
    assert [each.subject for each in shop.requests] == ["request.recorder.flows"]
