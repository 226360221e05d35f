"""Builds short manifests of load-balancing objects around the fields under test."""

import re
from pathlib import Path
from typing import Any

from cilia.model.balancing.parse import parse_objects

PAGE = (Path(__file__).parents[4] / "docs/reference/services.md").read_text()
REFERENCE = re.findall(r"```yaml\n(.*?)```", PAGE.partition("## Fields")[2], re.S)
"""A service, a slice and a pool with every field."""


def service(spec: str = "", notes: str = "", *, ports: str = "{port: 80}", name: str = "web") -> str:
    return (
        f"apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, annotations: {{{notes}}}}}\n"
        f"spec: {{ports: [{ports}], {spec}}}\n"
    )


def balancer(spec: str = "", notes: str = "", *, ports: str = "{port: 80}") -> str:
    return service(f"type: LoadBalancer, {spec}", notes, ports=ports)


def checked(setting: str, kind: str = "http") -> str:
    return service(notes=f"service.cilia.io/health-check: {kind}, service.cilia.io/health-check-{setting}")


def sliced(
    endpoint: str = "", *, addresses: str = "10.0.0.1", kind: str = "IPv4", ports: str = "", notes: str = ""
) -> str:
    return (
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\n"
        f"metadata: {{name: web-1, labels: {{kubernetes.io/service-name: web}}, annotations: {{{notes}}}}}\n"
        f"addressType: {kind}\nports: [{ports}]\nendpoints: [{{addresses: [{addresses}], {endpoint}}}]\n"
    )


def pool(blocks: str = "{cidr: 192.0.2.0/24}", spec: str = "") -> str:
    return (
        f"apiVersion: cilium.io/v2\nkind: CiliumLoadBalancerIPPool\nmetadata: {{name: public}}\n"
        f"spec: {{blocks: [{blocks}], {spec}}}\n"
    )


def read(text: str) -> Any:
    """Return the spec of one object, whose stored document must say the same."""
    (found,) = parse_objects(text)
    assert parse_objects(found.document, namespace="other") == [found]
    return found.spec
