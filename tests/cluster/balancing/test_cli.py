"""Tests that the output of ``cilia service`` matches real traffic on a cluster."""

import json
from typing import Any

from laboratory.balancing.clients import Target, ask
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import address_pool, service
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from tests.unit.cli.commands.results import check_result


def cilia(site: Site, line: str, text: str = "") -> Any:
    words = (*line.split(), "-o", "json")
    run = Policies(site.cluster).cilia(*words, text=text)
    assert run.returncode == 0, run.stderr
    check_result(words, run.stdout)
    return json.loads(run.stdout)


def traced(site: Site, options: str) -> str:
    """Return the pod that a trace is certain of."""
    first, *_ = cilia(site, f"service trace {options}")["backends"]
    assert (first["chance"], first["policy"]["allowed"]) == (1, True)
    return f"shop/{first['pod']}"


def test_service_cli_applies_traces_drains_and_deletes_service(site: Site) -> None:
    text = text_of(address_pool(), service(sessionAffinity="ClientIP"))
    cilia(site, "service apply -f - --wait", text)
    cilia(site, "service delete shop/web --dry-run")
    target = Target(cilia(site, "service get shop/web")["cluster_ips"][0], 80, "tcp")
    chosen = ask(site.client, target).backend
    assert traced(site, "--from shop/client --to shop/web:tcp") == chosen
    cilia(site, f"service mark shop/web {chosen} --state maintenance --wait")
    assert ask(site.client, target).backend != chosen
    cilia(site, "service delete -f - --wait", text)
    causes = [row["change"]["cause"].split()[0] for row in cilia(site, "service history --service shop/web")]
    assert causes[:3] == ["delete", "mark", "apply"]


def test_service_trace_on_any_node_predicts_maglev_backend_for_external_client(site: Site) -> None:
    row = site.expose("web", {"lb-algorithm": "maglev", "forwarding-mode": "dsr"})
    for address in row.balancer_ips:
        backend, source, port = ask(site.world, Target(address, 80, "tcp"))
        assert traced(site, f"--from {source} --source-port {port} --node node3 --to shop/web:tcp") == backend
    assert "shop/web" in {each["decoded"]["service"] for each in cilia(site, "map get --node node1 frontends")}


def test_service_validation_error_names_object_field_and_value(site: Site) -> None:
    run = Policies(site.cluster).cilia("service", "apply", "-f", "-", text=text_of(service(clusterIP="192.0.2.1")))
    assert run.returncode == 2
    assert all(part in run.stderr for part in ("Service/shop/web", "spec.clusterIP", "192.0.2.1")), run.stderr
