"""Short manifests, and a resolver that can be asked about requests and conditions."""

import json
from datetime import UTC, datetime

import yaml

from cilia.model.gateway.inputs import Changes, GatewaySettings, SecretFacts
from cilia.model.gateway.matching.decision import Decision, Request, decide
from cilia.model.gateway.resolver import Resolver
from cilia.runtime.pki.authority import make_authority
from laboratory.gateway.random_routes import CLASS, GATEWAY, Manifest, manifest
from laboratory.gateway.resolving import feed, parts_of

HTTP = "{name: http, port: 80, protocol: HTTP}"
HTTPS = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}"
TO_APP = "backendRefs: [{name: app, port: 80}]"
CA_REFS = "caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]"
PEM = make_authority("test", datetime(2026, 1, 1, tzinfo=UTC)).certificate.decode()
SHARED = "kube-system/cilium-ingress"


def make(kind: str, name: str, spec: str = "", second: int = 0, **metadata: object) -> Manifest:
    namespace, _, name = name.rpartition("/")
    found = manifest(kind, name, namespace or "default", second=second)
    return found | {"metadata": found["metadata"] | metadata, "spec": yaml.safe_load(f"{{{spec}}}")}


def gateway(listeners: str = HTTP, more: str = "", name: str = "web") -> Manifest:
    return make("Gateway", name, f"gatewayClassName: cilium, listeners: [{listeners}], {more}")


def route(*rules: str, name: str = "r", kind: str = "HTTPRoute", parent: str = "", more: str = "") -> Manifest:
    listed = ", ".join(f"{{{each}}}" for each in rules or (TO_APP,))
    return make(kind, name, f"parentRefs: [{{name: web, namespace: default, {parent}}}], rules: [{listed}], {more}")


def service(name: str = "app", more: str = "") -> Manifest:
    return make("Service", name, f"ports: [{{name: main, port: 80, {more}}}]")


def grant(source: str, target: str) -> Manifest:
    sources = f"from: [{{group: gateway.networking.k8s.io, kind: {source}, namespace: default}}]"
    return make("ReferenceGrant", "other/g", f"{sources}, to: [{{group: '', kind: {target}}}]")


def authority(text: str = PEM) -> Manifest:
    return make("ConfigMap", "ca") | {"data": {"ca.crt": text}}


def tls_policy(name: str, second: int = 0, target: str = "", more: str = "") -> Manifest:
    targets = f"targetRefs: [{{group: '', kind: Service, name: app, {target}}}]"
    return make("BackendTLSPolicy", name, f"{targets}, validation: {{hostname: {name}, {CA_REFS}, {more}}}", second)


def ingress(name: str = "i", host: str = "a.test", path: str = "/", more: str = "", **metadata: object) -> Manifest:
    paths = f"[{{path: {path}, pathType: Prefix, backend: {{service: {{name: app, port: {{name: main}}}}}}}}]"
    rules = f"rules: [{{host: '{host}', http: {{paths: {paths}}}}}]"
    return make("Ingress", name, f"ingressClassName: cilium, {rules}, {more}", 0, **metadata)


class World(Resolver):
    def __init__(self, *objects: Manifest, settings: GatewaySettings | None = None) -> None:
        super().__init__(settings or GatewaySettings())
        for name in ("default/cert", "other/cert"):
            self.set_secret(name, SecretFacts())
        self.add(CLASS, service(), service("other/app"), *objects)

    def add(self, *objects: Manifest) -> Changes:
        for each in objects:
            feed(self, json.dumps(each))
        return self.flush()

    def problems(self, key: str = "HTTPRoute/default/r") -> set[str]:
        """Return the reasons of an object's bad conditions, apart from Programmed."""
        self.flush()
        status = self.statuses[key]
        groups = [status.conditions, *(each.conditions for each in status.listeners)]
        groups += [each.conditions for each in status.parents]
        return {each.reason for group in groups for each in group if each.is_problem and each.type != "Programmed"}

    def decide(self, path: str = "/", host: str = "a.test", port: int = 80) -> Decision:
        self.flush()
        (name,) = self.workloads
        return decide(parts_of(self, name), Request(port, host, path))

    def ask(self, path: str = "/", host: str = "a.test", port: int = 80) -> str | int:
        """Return the Service that gets a request, or the gateway's status code, or ``closed``."""
        found = self.decide(path, host, port)
        if found.rule is None:
            return found.status or "closed"
        if found.rule.filters.redirect:
            return found.rule.filters.redirect.status
        return next((each.upstream.service for each in found.rule.backends if each.upstream), None) or 500

    def manifest(self, name: str = GATEWAY) -> Manifest:
        return dict(json.loads(self.workloads[name].service))
