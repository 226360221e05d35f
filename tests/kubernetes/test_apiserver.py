"""Tests the API server fixture itself: authorisation, auditing and persistence."""

from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.clients import Clients


def test_api_server_fixture_enforces_rbac_and_audits_service_account(apiserver: ApiServer) -> None:
    apiserver.kubectl("create", "serviceaccount", "guest", "-n", "kube-system")
    guest = Clients(apiserver.kubeconfig_for("kube-system", "guest"))
    assert "Forbidden" in guest.attempt("kubectl", "get", "pods").stderr
    asked = [event for event in apiserver.audit() if event["user"]["username"].endswith(":guest")]
    assert 403 in {event["responseStatus"]["code"] for event in asked}


def test_api_server_fixture_keeps_objects_after_being_killed(apiserver: ApiServer) -> None:
    apiserver.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kept"}})
    apiserver.process.kill()
    assert apiserver.attempt("helm", "list").returncode
    apiserver.process.start()
    assert apiserver.get("namespace", "kept")["status"]["phase"] == "Active"
    assert apiserver.helm("list", "-q") == ""
