"""Tests that the chart's RBAC roles are sufficient and minimal: removing any verb fails a check."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.gateway_api import definition
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.definitions import own_policy
from services.kubernetes.definitions.resources import DEFINITIONS
from tests.fakes.clock import end
from tests.kubernetes.installation.chart import Json, render, values
from tests.kubernetes.installation.check_run import CheckRun
from tests.kubernetes.installation.checks import CHECKS, EXPORTED, OWNERS
from tests.services.conftest import servers, stage  # noqa: F401

WITH_EXPORTS = values(services={"kubernetes": {"settings": {"exports": True}}}, unmanagedPods={"restart": True})
CHECKED_ELSEWHERE = ("cilia-ignored-objects", "cilia-manager", "cilia-saved")
"""The roles that test_migration.py, test_manager.py and test_saved_state.py check."""
GRACE_SECONDS = 1.0
"""Time after a refusal in which a check would get on if it didn't need the verb."""
UNTIMED_SECONDS = 20.0
"""Time for a check that this run hasn't seen pass."""


class Grant(NamedTuple):
    account: str
    resource: str
    verb: str

    @property
    def account_without(self) -> str:
        """Name of an account that has all other verbs."""
        return "-".join(self).replace("/", "-")


NEEDED = {
    Grant(check.account, resource, verb): name
    for name, check in CHECKS.items()
    for resource, verbs in check.needs.items()
    for verb in verbs.split()
}
took_seconds: dict[str, float] = {}
"""Time of each check that has passed with all verbs."""


@pytest.fixture(scope="module")
def objects(apiserver: ApiServer) -> dict[str, Json]:
    rendered = render(apiserver, WITH_EXPORTS)
    lesser = [each for grant in NEEDED for each in account_without(rendered, grant)]
    items = [*rendered.values(), *lesser, *(each.manifest() for each in DEFINITIONS)]
    items.append(definition("ClusterNetworkPolicy", "v1alpha2"))
    whole = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    apiserver.kubectl("create", "--validate=false", "--filename=-", text=whole)
    return rendered


def roles_of(objects: dict[str, Json], account: str) -> list[tuple[Json, Json]]:
    """Return an account's bindings, each with its role."""
    return [
        (each, objects[f"{each['roleRef']['kind']}/{each['roleRef']['name']}"])
        for each in objects.values()
        if any(subject["name"] == f"cilia-{account}" for subject in each.get("subjects", ()))
        and each["roleRef"]["name"] not in CHECKED_ELSEWHERE
    ]


def single(rules: Iterable[Json]) -> list[Json]:
    """Return the same rules, with one resource and one verb each."""
    return [
        rule | {"resources": [resource], "verbs": [verb]}
        for rule in rules
        for resource in rule["resources"]
        for verb in rule["verbs"]
    ]


def granted(objects: dict[str, Json]) -> set[Grant]:
    accounts = (name.partition("/cilia-")[2] for name in objects if name.startswith("ServiceAccount/"))
    return {
        Grant(account, *rule["resources"], *rule["verbs"])
        for account in accounts
        for _, role in roles_of(objects, account)
        for rule in single(role["rules"])
    }


def account_without(objects: dict[str, Json], grant: Grant) -> list[Json]:
    """Return an account and its roles, which are the chart's but for one verb."""
    name = grant.account_without
    made: list[Json] = [objects[f"ServiceAccount/cilia-{grant.account}"]]
    for binding, role in roles_of(objects, grant.account):
        rules = [rule for rule in single(role["rules"]) if (*rule["resources"], *rule["verbs"]) != grant[1:]]
        subjects = [subject | {"name": name} for subject in binding["subjects"]]
        made += [
            role | {"rules": rules},
            binding | {"subjects": subjects, "roleRef": binding["roleRef"] | {"name": name}},
        ]
    return [each | {"metadata": each["metadata"] | {"name": name}} for each in made]


class Refusals:
    """Requests of an account that RBAC refuses from now on, by the audit log."""

    def __init__(self, apiserver: ApiServer, account: str) -> None:
        self._log, self._user = (
            apiserver.credentials.directory / "audit.log",
            f"system:serviceaccount:{NAMESPACE}:{account}",
        )
        self._offset, self._found = self._log.read_bytes().rfind(b"\n") + 1, set[tuple[str, str]]()

    def read(self) -> set[tuple[str, str]]:
        """Return resource and verb of each."""
        with self._log.open("rb") as log:
            log.seek(self._offset)
            lines = log.read().split(b"\n")[:-1]
        self._offset += sum(len(line) + 1 for line in lines)
        for event in (json.loads(line) for line in lines if b'"code":403' in line):
            if event["user"]["username"] == self._user:
                about = event["objectRef"]
                # A server-side apply is admitted as a patch, and then checked for "create".
                verb = event["verb"] if "forbid" in event["annotations"].values() else "create"
                self._found.add(("/".join(filter(None, (about["resource"], about.get("subresource")))), verb))
        return self._found


@asynccontextmanager
async def open_trial(
    apiserver: ApiServer, where: Harness, account: str, *, as_process: bool
) -> AsyncIterator[CheckRun]:
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as admin, AsyncExitStack() as stack:
        path = f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{account}/token"
        token = (await admin.call(Request("POST", path, body={"spec": {}}), Json))["status"]["token"]
        kubeconfig = apiserver.credentials.write_kubeconfig(account, apiserver.url, token)
        yield CheckRun(where, apiserver, admin, kubeconfig, where.service if as_process else where.inside, stack)


def test_helm_chart_grants_only_rbac_verbs_needed_by_enabled_features(
    apiserver: ApiServer, objects: dict[str, Json]
) -> None:
    assert granted(objects) == NEEDED.keys()
    exported = {kind.plural for kind in EXPORTED}
    usual = NEEDED.keys() - {Grant("kubernetes", "pods", "get"), Grant("kubernetes", "pods/eviction", "create")}
    assert granted(render(apiserver, values())) == {grant for grant in usual if grant.resource not in exported}


@pytest.mark.usefixtures("objects")
@pytest.mark.parametrize("name", CHECKS)
async def test_helm_chart_service_account_passes_all_rbac_checks(
    apiserver: ApiServer,
    stage: Harness,  # noqa: F811
    name: str,
) -> None:
    account = f"cilia-{CHECKS[name].account}"
    refusals = Refusals(apiserver, account)
    async with open_trial(apiserver, stage, account, as_process=True) as trial:
        began = time.monotonic()
        await CHECKS[name].run(trial)
        took_seconds[name] = time.monotonic() - (trial.began or began)
    assert not refusals.read()


@pytest.mark.usefixtures("objects")
async def test_control_plane_policy_is_valid_and_fully_enforced(apiserver: ApiServer, stage: Harness) -> None:  # noqa: F811
    kind, name = own_policy.POLICIES, own_policy.NAME
    async with open_trial(apiserver, stage, "cilia-kubernetes", as_process=False) as trial:
        trial.stack.push_async_callback(trial.delete, kind, name)
        await trial.watch(*OWNERS, helm_release="a/b", protected_ports="4222,4379")
        found = await trial.until(kind, name, lambda found: len(found.get("status", {}).get("conditions", ())) == 2)
    assert found["status"]["conditions"][0]["status"] == "True"
    assert "PartlyEnforced" not in json.dumps(found["status"])


@pytest.mark.parametrize(
    ("grant", "name"), NEEDED.items(), ids=[f"{each.verb} {each.resource}: {name}" for each, name in NEEDED.items()]
)
@pytest.mark.usefixtures("objects")
async def test_every_rbac_verb_in_helm_chart_is_necessary(
    apiserver: ApiServer,
    stage: Harness,  # noqa: F811
    grant: Grant,
    name: str,
) -> None:
    """The check gets more time than it took with the verb, counted from the refusal."""
    refusals = Refusals(apiserver, grant.account_without)
    async with open_trial(apiserver, stage, grant.account_without, as_process=False) as trial:
        checking = asyncio.ensure_future(CHECKS[name].run(trial))
        try:
            await wait_until(lambda: grant[1:] in refusals.read() or checking.done())
            await wait_until(lambda: trial.began or grant.account == "issuer")
            await asyncio.wait([checking], timeout=took_seconds.get(name, UNTIMED_SECONDS) + GRACE_SECONDS)
            assert not checking.done(), checking.exception() or "it passes"
        finally:
            await end(checking)
