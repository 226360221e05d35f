"""Converts Hubble's list of metrics to ``flow_metrics.*``, and their TLS to ``prometheus.tls``."""

from collections.abc import Sequence
from typing import Any, Final

from cilia.contracts.migration import Support
from cilia.flows.hubble.metric_options import CONTEXT_LABELS, IDENTIFIERS, OPTIONS
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import boolean, matching, object_name, read_list

HELM_KEY: Final = "hubble.metrics.enabled"
METRICS: Final = (
    "dns",
    "drop",
    "flow",
    "flows-to-world",
    "http",
    "httpV2",
    "icmp",
    "policy",
    "port-distribution",
    "tcp",
)
_IMPLIED_OPTIONS: Final = {"flow": "flow:l7", "http": "http:v1", "policy": "policy:match"}
"""Cilia's options for what these metrics always do in Cilium."""
_CONTEXTS: Final = {"sourcecontext": "source_context", "destinationcontext": "destination_context"}
_HUBBLE, _OPERATOR = "hubble.metrics", "operator.prometheus"
_CLIENT_CA_FLAGS: Final = {
    _HUBBLE: "hubble-metrics-server-tls-client-ca-files",
    _OPERATOR: "operator-prometheus-tls-client-ca-files",
}
"""In ``cilium-config``, only these show that clients need a certificate."""
_CILIUM_CA: Final = "cilium-ca"


def convert_flow_metrics(to: Conversion) -> None:
    """Convert entries such as ``drop:sourceContext=pod|ip``, and name each part that is lost."""
    entries = to.read(HELM_KEY, lambda value: read_list(value or [], r"\s+"), list[str]())
    settings, lacking, lost = _read_entries(entries)
    for name, values in settings.items():
        if values:
            to.write(f"agent.settings.flow_metrics.{name}", values)
    details = ["flow metrics are on the agent's port, and all have the same context labels"]
    if lost:
        details.insert(0, f"these options are not converted: {', '.join(lost)}")
    if lacking:
        details.insert(0, f"these flow metrics are not exported: {', '.join(lacking)}")
    if entries:
        to.report(HELM_KEY, Support.UNSUPPORTED if lacking else Support.DIFFERENT, "; ".join(details))


def _read_entries(entries: Sequence[str]) -> tuple[dict[str, list[str]], list[str], list[str]]:
    """Return the settings, the metrics that Cilia lacks, and the options that are not converted."""
    contexts: dict[str, list[str]] = {}
    labels, options, lacking, lost = set[str](), set[str](), set[str](), list[str]()
    for entry in entries:
        metric, _, given = entry.partition(":")
        if metric not in METRICS:
            lacking.add(metric)
            continue
        if metric in _IMPLIED_OPTIONS:
            options.add(_IMPLIED_OPTIONS[metric])
        for option in filter(None, given.split(";")):
            name, _, text = option.lower().partition("=")
            values = read_list(text, r"[,|]")
            if name == "labelscontext":
                labels.update(each for each in values if each in CONTEXT_LABELS)
                lost += (f"{metric}:labelsContext={each}" for each in values if each not in CONTEXT_LABELS)
            elif name in _CONTEXTS:
                known = [each for each in values if each in IDENTIFIERS]
                if not known or contexts.setdefault(_CONTEXTS[name], known) != values:
                    lost.append(f"{metric}:{option}")
            elif f"{metric}:{name}" in OPTIONS:
                options.add(f"{metric}:{name}")
            else:
                lost.append(f"{metric}:{option}")
    return {"context": sorted(labels), **contexts, "options": sorted(options)}, sorted(lacking), lost


def convert_metrics_tls(to: Conversion) -> None:
    """Write ``prometheus.tls``, and the ServiceMonitor's ``tlsConfig``.

    Cilia has one certificate for all metrics. If both of Cilium's servers have TLS, the server that
    requires client certificates decides, so that no protection is lost.
    """
    servers = [each for each in _CLIENT_CA_FLAGS if to.read(f"{each}.tls.enabled", boolean, False)]
    if servers:
        server = max(servers, key=lambda each: _verifies_clients(to, each))
        advice = ["all of Cilia's metrics need TLS", *_convert_server(to, server)]
        problem = _convert_monitor(to, server)
        support = Support.UNSUPPORTED if problem else Support.DIFFERENT
        to.report(f"{server}.tls.enabled", support, "; ".join(filter(None, (problem, *advice))))
        for other in {*servers} - {server}:
            to.report(f"{other}.tls.enabled", Support.DIFFERENT, f"the values of {server}.tls apply to all metrics")
    to.accept("it is off", *(f"{each}.tls.enabled" for each in _CLIENT_CA_FLAGS))


def _verifies_clients(to: Conversion, server: str) -> bool:
    switch = f"{server}.tls.server.mtls.enabled"
    is_on = to.read(switch, boolean, False) or switch in to.findings  # an invalid value fails closed
    return is_on or bool(to.read(_CLIENT_CA_FLAGS[server], str, ""))


def _convert_server(to: Conversion, server: str) -> list[str]:
    """Write ``prometheus.tls``, and return what the user has to do."""
    parent, advice = f"{server}.tls.server", []
    to.write("prometheus.tls.enabled", True)
    if secret := to.read(key := f"{parent}.existingSecret", object_name, ""):
        to.write("prometheus.tls.existingSecret", secret, key)
        advice.append(f"create the Secret {secret} in Cilia's namespace")
    else:
        advice.append("make Prometheus trust the generated Secret cilia-metrics-tls, or set its existingSecret")
    if not _verifies_clients(to, server):
        return advice
    to.write("prometheus.tls.mtls.enabled", True, f"{parent}.mtls.enabled", _CLIENT_CA_FLAGS[server])
    if name := to.read(key := f"{parent}.mtls.name", object_name, ""):
        to.write("prometheus.tls.mtls.name", name, key)
        entry = to.read(key := f"{parent}.mtls.key", matching(r"[\w-][\w.-]*", "a key of a ConfigMap"), "ca.crt")
        to.write("prometheus.tls.mtls.key", entry, key)
        is_secret = to.read(key := f"{parent}.mtls.useSecret", boolean, False)
        to.write("prometheus.tls.mtls.useSecret", is_secret, key)
        advice.append(f"create the {'Secret' if is_secret else 'ConfigMap'} {name} in Cilia's namespace")
    elif not secret:
        to.write("prometheus.tls.mtls.name", _CILIUM_CA)
        advice.append(f"put the clients' authority as ca.crt into the ConfigMap {_CILIUM_CA} in Cilia's namespace")
    return advice


def _convert_monitor(to: Conversion, server: str) -> str:
    """Write ``tlsConfig`` if there is a ServiceMonitor. Return why the chart would refuse it."""
    tls, monitor = to.values["prometheus"]["tls"], to.values["prometheus"].get("serviceMonitor")
    if not monitor:
        return ""
    is_generated, prefix = "existingSecret" not in tls, f"{server}.serviceMonitor.tlsConfig."
    config: dict[str, Any] = {}
    for key in [each for each in to.installation.given if each.startswith(prefix)]:
        *parents, last = path = key.removeprefix(prefix).split(".")
        if is_generated and path[0] in ("ca", "caFile", "serverName"):
            to.accept("it describes Cilium's certificate, which a generated one replaces", key)
        elif (value := to.read(key, lambda value: value, None)) is not None:
            table = config
            for name in parents:
                if not isinstance(table.get(name), dict):
                    table[name] = {}
                table = table[name]
            table[last] = value
            to.accept("it becomes a part of prometheus.serviceMonitor.tlsConfig", key)
    if config:
        monitor["tlsConfig"] = config
    has_default_ca = is_generated and "namespace" not in monitor
    lacking = [] if has_default_ca or config.keys() & {"ca", "caFile", "serverName", "insecureSkipVerify"} else ["ca"]
    lacking += ["cert", "keySecret"] if "mtls" in tls and not config.keys() & {"cert", "certFile"} else []
    return f"add {', '.join(lacking)} to prometheus.serviceMonitor.tlsConfig" if lacking else ""
