"""Tests the chart's TLS for metrics, up to a scrape by a real Prometheus."""

import asyncio
import json
import subprocess
from base64 import b64decode
from datetime import UTC, datetime
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.authority import issue, make_authority
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until
from tests.kubernetes.installation.chart import Json, containers, environment, render, usual_values, values
from tests.unit.runtime.diagnostics.test_metrics_tls import serving, settings_for

CLIENT = {"cert": {"secret": {"name": "scraper", "key": "tls.crt"}}, "keySecret": {"name": "scraper", "key": "tls.key"}}
MUTUAL = {"enabled": True, "mtls": {"enabled": True, "name": "scrapers"}}


@pytest.mark.parametrize("is_single", [True, False])
def test_each_container_with_metrics_mounts_the_tls_files(apiserver: ApiServer, is_single: bool) -> None:
    objects = render(apiserver, values(prometheus={"tls": MUTUAL}, singleProcess={"enabled": is_single}))
    found = [each for each in containers(objects) if "'metrics'" in str(each[2].get("ports"))]
    assert len(found) >= 3
    for name, pod, container in found:
        variables = environment(container, "a", "192.0.2.1")
        mounts = {each["mountPath"]: each["name"] for each in container["volumeMounts"]}
        for setting in ("CERTIFICATE", "KEY", "CLIENT_CA"):
            volume = mounts[str(Path(variables[f"CILIA_TELEMETRY_{setting}_FILE"]).parent)]
            assert volume in [each["name"] for each in pod["volumes"]], name
        assert container["livenessProbe"]["httpGet"]["path"] == "/livez", name


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"tls": {"mtls": {"enabled": True}}}, "needs prometheus.tls.enabled"),
        ({"tls": {"enabled": True, "mtls": {"enabled": True}}}, "mtls.name is empty"),
        ({"tls": MUTUAL, "serviceMonitor": {"enabled": True}}, "set cert and keySecret"),
        ({"tls": {"enabled": True, "existingSecret": "a"}, "serviceMonitor": {"enabled": True}}, "set ca and"),
    ],
)
def test_chart_refuses_tls_for_metrics_that_cannot_work(apiserver: ApiServer, given: Json, said: str) -> None:
    with pytest.raises(CommandFailed, match=said):
        render(apiserver, usual_values(prometheus=given))


async def test_prometheus_scrapes_the_generated_certificate_only_with_its_own(
    apiserver: ApiServer, tmp_path: Path
) -> None:
    given = {"tls": MUTUAL, "serviceMonitor": {"enabled": True, "tlsConfig": CLIENT}}
    objects = render(apiserver, usual_values(prometheus=given))
    (endpoint,) = objects["ServiceMonitor/cilia"]["spec"]["endpoints"]
    trusted = endpoint["tlsConfig"]["ca"]["secret"]
    data = {name: b64decode(text) for name, text in objects[f"Secret/{trusted['name']}"]["data"].items()}
    authority = make_authority("scrapers", now := datetime.now(UTC))
    client = issue(authority, Principal(Role.OBSERVER, "prometheus"), [], now)
    data |= {"trusted": data[trusted["key"]], "ca.crt": authority.certificate}
    for name, content in (data | {"client.crt": client.certificate, "client.key": client.key}).items():
        (tmp_path / name).write_bytes(content)
    anonymous = {"ca_file": "trusted", "server_name": endpoint["tlsConfig"]["serverName"]}
    jobs = {
        "plain": {},
        "anonymous": {"scheme": endpoint["scheme"], "tls_config": anonymous},
        "known": {"scheme": "https", "tls_config": anonymous | {"cert_file": "client.crt", "key_file": "client.key"}},
    }
    listen = f"127.0.0.1:{free_port()}"

    def read_health() -> dict[str, str]:
        try:
            with build_opener(ProxyHandler({})).open(f"http://{listen}/api/v1/targets", timeout=10) as answer:
                return {each["scrapePool"]: each["health"] for each in json.load(answer)["data"]["activeTargets"]}
        except OSError:
            return {}

    async def only_known_is_up() -> bool:
        return await asyncio.to_thread(read_health) == {"plain": "down", "anonymous": "down", "known": "up"}

    async with serving(settings_for(tmp_path)) as port:
        target = {"scrape_interval": "2s", "static_configs": [{"targets": [f"127.0.0.1:{port}"]}]}
        scrapes = [{"job_name": name} | target | job for name, job in jobs.items()]
        (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": scrapes}))
        flags = ("--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={listen}")
        with subprocess.Popen(["prometheus", *flags], cwd=tmp_path) as server:
            try:
                await wait_until(only_known_is_up, seconds=60)
            finally:
                server.kill()
