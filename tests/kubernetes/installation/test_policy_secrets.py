"""The chart's Roles for the Secrets of policies, against a real API server."""

import asyncio
import json

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.errors import CommandFailed
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import SECRETS
from tests.fakes.clock import end
from tests.kubernetes.installation.chart import render, values


@pytest.mark.parametrize("name", ["*", "cilia-authority"])
def test_helm_chart_refuses_access_to_cilias_own_secrets(apiserver, name):
    with pytest.raises(CommandFailed, match="own credentials"):
        render(apiserver, values(policySecrets=[f"{NAMESPACE}/{name}"]))


async def test_helm_chart_rbac_role_permits_watching_only_listed_secrets(apiserver):
    objects = render(apiserver, values(policySecrets=["default/a", "default/b"]))
    for key in ("ServiceAccount/cilia-kubernetes", "Role/cilia-policy-secrets", "RoleBinding/cilia-policy-secrets"):
        apiserver.run("kubectl", "apply", "--filename=-", text=json.dumps(objects[key]))
    kubeconfig = str(apiserver.kubeconfig_for(NAMESPACE, "cilia-kubernetes"))
    async with connect_api(ApiConfig(kubeconfig=kubeconfig)) as client:
        listed, other = (Reflector(client, SECRETS, bytes, only=f"default/{name}") for name in "ac")
        tasks = [asyncio.create_task(each.run()) for each in (listed, other)]
        try:
            await wait_until(lambda: not listed.problem and "403" in other.problem)
            for name in "cba":
                apiserver.kubectl("create", "secret", "generic", name, "--from-literal=x=1")
            assert list(await wait_until(lambda: listed.objects)) == ["default/a"]
        finally:
            await end(*tasks)
