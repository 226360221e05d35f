"""Tests the conversion of Cilium's TLS for metrics."""

from tests.unit.cli.commands.test_migrate_values import converted


def test_server_that_verifies_clients_decides_the_tls_of_all_metrics() -> None:
    found = converted(
        "hubble: {metrics: {tls: {enabled: true, server: {existingSecret: hubble}}}}\n"
        "operator: {prometheus: {tls: {enabled: true, server: {existingSecret: own, mtls: {enabled: true}}}}}"
    )
    assert found.values["prometheus"]["tls"] == {"enabled": True, "existingSecret": "own", "mtls": {"enabled": True}}
    assert "create the Secret own" in found.findings["operator.prometheus.tls.enabled"].detail
    assert {each.support for each in found.findings.values()} <= {"unchanged", "different"}


def test_invalid_switch_for_client_certificates_requires_them() -> None:
    found = converted("hubble: {metrics: {tls: {enabled: true, server: {mtls: {enabled: maybe, name: clients}}}}}")
    mutual = found.values["prometheus"]["tls"]["mtls"]
    assert mutual == {"enabled": True, "name": "clients", "key": "ca.crt", "useSecret": False}
    assert found.findings["hubble.metrics.tls.server.mtls.enabled"].support == "unknown"


def test_service_monitor_keeps_its_tls_config_and_fails_the_check_without_one() -> None:
    base = "prometheus: {serviceMonitor: {enabled: true}}\n"
    base += "hubble: {metrics: {tls: {enabled: true, server: {existingSecret: a}}}}"
    assert converted(base).findings["hubble.metrics.tls.enabled"].support == "unsupported"
    found = converted(base, "hubble: {metrics: {serviceMonitor: {tlsConfig: {ca: {secret: {name: a, key: b}}}}}}")
    assert found.values["prometheus"]["serviceMonitor"]["tlsConfig"] == {"ca": {"secret": {"name": "a", "key": "b"}}}
    assert found.findings["hubble.metrics.tls.enabled"].support == "different"
