"""Tests the API server fixture itself: authorisation, auditing and persistence."""

from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.clients import Clients


def test_a_service_account_may_do_only_what_it_is_granted_and_is_audited(apiserver: ApiServer) -> None:
    apiserver.kubectl("create", "serviceaccount", "guest", "-n", "kube-system")
    guest = Clients(apiserver.kubeconfig_for("kube-system", "guest"))
    assert "Forbidden" in guest.attempt("kubectl", "get", "pods").stderr
    asked = [event for event in apiserver.audit() if event["user"]["username"].endswith(":guest")]
    assert 403 in {event["responseStatus"]["code"] for event in asked}


def test_objects_outlive_a_kill(apiserver: ApiServer) -> None:
    apiserver.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kept"}})
    apiserver.process.kill()
    assert apiserver.attempt("helm", "list").returncode
    apiserver.process.start()
    assert apiserver.get("namespace", "kept")["status"]["phase"] == "Active"
    assert apiserver.helm("list", "-q") == ""
