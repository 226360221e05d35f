"""Tests that one declaration and one module are enough to add a kind."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
import yaml

from cilia.contracts.keys import Keys
from cilia.contracts.principals import SERVICES
from laboratory.command_line import PROGRAM
from laboratory.programs.former_tree import ROOT
from laboratory.wait import wait_until
from tests.new_kinds import banner, build_tree, quarantine

SLOW_SECONDS = 120


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    return build_tree(tmp_path_factory.mktemp("tree"))


def run_python(tree, *arguments, text=""):
    variables = os.environ | {"PYTHONPATH": f"{tree}:{ROOT}"}
    command = (sys.executable, *arguments)
    return subprocess.run(
        command, cwd=tree, env=variables, input=text, text=True, capture_output=True, check=False, timeout=SLOW_SECONDS
    )


def test_new_crd_kind_gets_rbac_rules(tree):
    code = "from tools.reference.kinds import render_chart_file; print(render_chart_file())"
    found = yaml.safe_load(run_python(tree, "-c", code).stdout)
    verbs = {rule["resources"][0]: rule["verbs"] for rule in found["rules"]}
    for plural in ("ciliumbanners", "ciliumquarantines"):
        assert (verbs[plural], verbs[f"{plural}/status"]) == (["get", "list", "watch"], ["patch"])
        assert f"{plural}.cilium.io" in found["definitions"]


def test_migration_check_supports_new_crd_kind(tree, tmp_path):
    (tmp_path / "objects.yaml").write_text(yaml.safe_dump_all([banner("a", "hello"), quarantine("a", "web")]))
    report = run_python(tree, "-m", PROGRAM, "migrate", "check", "-f", str(tmp_path), "-o", "json")
    assert [each["support"] for each in json.loads(report.stdout)["findings"]] == ["unchanged"] * 2


async def test_new_crd_kind_is_imported_and_managed_once_all_replicas_know_it(tree, stage, api):
    async def cilia(*arguments, text=""):
        options = ("--nats", stage.nats.url, "--cluster", stage.cluster)
        run = await asyncio.to_thread(run_python, tree, "-m", PROGRAM, *options, *arguments, text=text)
        assert run.returncode == 0, run.stderr
        return run.stdout.split()

    def validity(kind, key):
        conditions = api.get(kind, key).get("status", {}).get("conditions", ())
        return next((f"{each['status']}: {each['message']}" for each in conditions if each["type"] == "Valid"), "")

    imported = [("CiliumBanner", "shop/a"), ("CiliumQuarantine", "a")]
    keys, extended = Keys(stage.cluster), replace(stage, tree=tree)
    for each in (banner("a", "hello"), banner("bad", 5), quarantine("a", "web")):
        api.apply(each)
    async with AsyncExitStack() as stack:
        async with stage.inside("operator", "old"):
            for name in SERVICES:
                await stack.enter_async_context(extended.service(name))
            await stack.enter_async_context(extended.service("kubernetes", api_kubeconfig=str(api.kubeconfig)))
            await wait_until(lambda: all("not confirmed" in validity(*each) for each in imported), seconds=SLOW_SECONDS)
            assert not (await stage.kvstore.range(keys.objects))[0]
        await wait_until(lambda: all(validity(*each).startswith("True") for each in imported), seconds=SLOW_SECONDS)
        assert validity("CiliumBanner", "shop/bad").startswith("False: spec.text")
        crd = api.get("CustomResourceDefinition", "ciliumbanners.cilium.io")["spec"]
        assert (crd["scope"], crd["names"]["shortNames"]) == ("Namespaced", ["cb"])

        text = yaml.safe_dump_all([banner("b", "hello"), quarantine("b", "db")])
        await cilia("apply", "-f", "-", text=text)
        names = ["CiliumBanner/shop/a", "CiliumBanner/shop/b", "CiliumQuarantine//a", "CiliumQuarantine//b"]
        assert await cilia("get", "cb,cq", "-o", "name") == names
        for read_by_older_releases in (keys.policies, keys.services):
            assert not (await stage.kvstore.range(read_by_older_releases))[0]
        for each in imported:
            api.delete(*each)
        await cilia("delete", "-f", "-", text=text)

        async def is_empty():
            return not (await stage.kvstore.range(keys.objects))[0]

        await wait_until(is_empty)
