"""The commands explain why flows to a global Service reach no remote backend."""

import json

import pytest

from cilia.contracts.services import BackendState
from laboratory.balancing.manifests import service
from laboratory.command_line import cilia
from laboratory.wait import block_until
from tests.cluster.mesh.extent import in_one_mode
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.stage import MeshFixture

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), in_one_mode]


def run(stage: MeshFixture, line: str, code: int = 0) -> str:
    result = cilia("--cluster", stage.a.name, *line.split())
    assert result.returncode == code, result.stdout + result.stderr
    print(result.stdout, result.stderr)
    return result.stdout


def wait_for_causes(stage: MeshFixture, *causes: str, name: str = "shop/web") -> None:
    def current() -> tuple[str, ...]:
        return tuple(each["cause"] for each in json.loads(run(stage, f"service get {name} -o json"))["missing_remote"])

    block_until(lambda: current() == causes)


def test_global_service_port_name_mismatch_between_clusters_is_reported_until_fixed(stage: MeshFixture) -> None:
    a, b, c = stage
    unnamed = global_service()
    unnamed["spec"]["ports"] = [{"port": 80, "targetPort": 8080}]
    a.services.apply(global_service())
    b.services.apply(unnamed)
    c.services.apply(global_service(shared="false"))
    wait_for_causes(stage, "port-mismatch", "not-shared")
    wait_for_backends(ways_to(a), a)
    trace = run(stage, "service trace --from shop/client-a --to shop/web:80/TCP")
    assert f"{b} has no backend for port 'tcp'/TCP, only for (unnamed)/TCP" in trace
    for text in (trace, run(stage, "service get shop/web"), run(stage, "mesh check", code=1)):
        assert "same name and protocol" in text
        assert f"not shared in {c}" in text
    b.services.apply(global_service())
    wait_for_backends(ways_to(a), a, b)
    assert a.services.apply(global_service(app="none")).warnings == ()
    wait_for_backends(ways_to(a), b)
    run(stage, "mesh check")


def test_cli_explains_why_global_service_has_no_remote_backends(stage: MeshFixture) -> None:
    a, b, c = stage
    hidden = global_service(app="client")
    hidden["metadata"]["namespace"] = "vault"
    for site in (a, b):
        site.services.apply(global_service(), hidden)
    wait_for_causes(stage, "not-exported", "no-service", name="vault/web")
    b.services.mark("shop/web", "web-b", BackendState.MAINTENANCE)
    c.services.apply(service(type="NodePort"))
    wait_for_causes(stage, "not-ready", "not-global")
    wait_for_backends(ways_to(a), a)
