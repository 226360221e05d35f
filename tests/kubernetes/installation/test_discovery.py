"""The chart needs no address of the API server or of an issuer."""

import pytest

from cilia.runtime.configuration.config import load
from laboratory.kubernetes.apiserver import ApiServer
from services.agent.base.config import Config
from tests.kubernetes.installation.chart import Json, containers, environment, helm, render, usual_values, values


def mounts(container: Json) -> set[str]:
    return {each["mountPath"] for each in container.get("volumeMounts", ())}


@pytest.mark.parametrize("given", [{}, values(apiServers=[])], ids=["one process", "separate"])
def test_api_clients_get_the_server_of_the_kubelet_but_not_its_files(apiserver: ApiServer, given: Json) -> None:
    check = ("kubectl", "create", "--dry-run=server", "--validate=strict", "--filename=-")
    apiserver.run(*check, text=helm(apiserver, given, "template", "cilia"))
    for name, pod, container in containers(render(apiserver, given)):
        is_client = container["name"] in ("kubernetes", "control-plane", "manager")
        assert ("/api-server/urls" in str(container.get("env"))) == is_client, name
        assert ("/host/etc" in mounts(container)) == name.endswith("/api-server")
        if is_client:
            assert "/api-server" in mounts(container)
            assert "api-server" in [each["name"] for each in pod["initContainers"]]


def test_chart_with_api_servers_does_not_read_the_files_of_the_kubelet(apiserver: ApiServer) -> None:
    assert "host-etc" not in helm(apiserver, usual_values(), "template", "cilia")


def test_agent_fetches_its_own_certificate(apiserver: ApiServer) -> None:
    (agent,) = render(apiserver, {})["DaemonSet/cilia-agent"]["spec"]["template"]["spec"]["containers"]
    config = load(Config, (), environment(agent, "a.example", "192.0.2.1"))
    assert str(config.enrolment_directory) in mounts(agent)
