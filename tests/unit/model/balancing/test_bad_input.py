"""Tests that invalid load-balancing objects are rejected, naming the file, line, field
and value.
"""

import pytest

from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from tests.unit.model.balancing.texts import REFERENCE, balancer, checked, pool, service, sliced

AFFINITY = "sessionAffinity: ClientIP, sessionAffinityConfig: {clientIP: {timeoutSeconds: %s}}"
TWO = "{name: a, port: 1, %s}, {name: b, port: 2, %s}"
MAGLEV = "service.cilium.io/lb-algorithm: maglev, service.cilia.io/maglev-table-size: "
OBJECTS = [
    (service().replace("Service", "Servce"), "did you mean Service?"),
    (service().replace("v1", "v2"), "apiVersion: 'v2'"),
    (service(name="a.b"), "metadata.name: 'a.b': is not a valid name"),
    (service(name="web, namespace: a/b"), "metadata.namespace: 'a/b'"),
    (service(name="web, labels: {a: 'b,c'}"), "metadata.labels.a: 'b,c'"),
    (service() + "---\n" + service(), "Service/default/web is defined twice"),
    (service() + "ports: []", "ports: unknown field"),
    (service("selecter: {}"), "spec.selecter: unknown field; did you mean selector?"),
    (service("selector: {app: web, tier: }"), "spec.selector.tier: is required"),
    (service("selector: {matchLabels: {app: web}}"), "spec.selector.matchLabels: must be a string"),
    (service("selector: {'a b': c}"), "'a b' is not a valid label key"),
    (service("type: Nodeport"), "did you mean NodePort?"),
    (service("type: ExternalName, externalName: a.example"), "spec.type: 'ExternalName': ExternalName is not supp"),
    (service(notes=f"a: {'x' * 600_000}"), "at most 524,288 are allowed"),
]
PORTS = [
    (service(ports=""), "spec.ports: needs a port"),
    (service(ports="{name: a}"), "spec.ports[0].port: is required"),
    (service(ports="{port: 0}"), "spec.ports[0].port: 0: must be 1 to 65535"),
    (service(ports="{port: 65536}"), "port: 65536: must be"),
    (service(ports="{port: '80'}"), "port: '80': must be a whole number"),
    (service(ports="{port: 0x50}"), "port: '0x50': must be a whole number"),
    (service(ports="{port: 80, protocol: GRE}"), "must be one of TCP, UDP, SCTP"),
    (service(ports="{port: 80, protocol: udp}"), "did you mean UDP?"),
    (service(ports="{port: 80, targetPort: 65536}"), "targetPort: 65536"),
    (service(ports="{port: 80, targetPort: '8080'}"), "targetPort: '8080': write a port number without quotes"),
    (service(ports="{port: 80, targetPort: a--b}"), "targetPort: 'a--b': is not a valid port name"),
    (service(ports="{port: 80, hostPort: -1}"), "hostPort: -1"),
    (service(ports="{port: 80, nodePort: 30080}"), "nodePort: 30080: needs type: NodePort"),
    (balancer(ports="{port: 80, nodePort: 29999}"), "nodePort: 29999: must be 30000 to 32767"),
    (balancer(ports="{port: 80, nodePort: 32768}"), "nodePort: 32768"),
    (service(ports="{name: a, port: 1}, {port: 2}"), "spec.ports[1]: needs a name"),
    (service(ports="{name: a, port: 1}, {name: a, port: 2}"), "ports[1].name: 'a': is a duplicate"),
    (service(ports="{name: a, port: 7}, {name: b, port: 7}"), "ports[1].port: 7: is a duplicate"),
    (balancer(ports=TWO % (("nodePort: 30001",) * 2)), "ports[1].nodePort: 30001: is a duplicate"),
    (service(ports=TWO % (("hostPort: 81",) * 2)), "ports[1].hostPort: 81: is a duplicate"),
    (service(ports="{port: 1}," * 4097), "spec.ports: has 4,097 elements"),
    (balancer("healthCheckNodePort: 30001"), "healthCheckNodePort: 30001: needs"),
    (balancer("externalTrafficPolicy: Local, healthCheckNodePort: 81"), "healthCheckNodePort: 81: must be"),
]
ADDRESSES = [
    (service("clusterIP: 10.96.0.256"), "spec.clusterIP: '10.96.0.256': must be an IP address"),
    (service("clusterIP: 10.96.0.010"), "'10.96.0.010': must be an IP address"),
    (service("clusterIP: 10.96.0.1, clusterIPs: [10.96.0.2]"), "clusterIPs[0]: '10.96.0.2': must be the same"),
    (service("clusterIPs: [10.96.0.1, 10.96.0.2]"), "clusterIPs[1]: '10.96.0.2': is a duplicate"),
    (service("clusterIPs: [None, 10.96.0.2]"), "clusterIPs[0]: 'None': must be an IP address"),
    (service("clusterIP: 10.96.0.1, ipFamilies: [IPv6]"), "'10.96.0.1': is not IPv6"),
    (service("ipFamilies: [IPv5]"), "ipFamilies[0]: 'IPv5'"),
    (service("ipFamilies: [IPv4, IPv4]"), "ipFamilies[1]: 'IPv4': is a duplicate"),
    (service("ipFamilies: [IPv4, IPv6], ipFamilyPolicy: SingleStack"), "'SingleStack': does not allow two IP"),
    (service("ipFamilies: [IPv6], externalIPs: [192.0.2.1]"), "'192.0.2.1': the Service has only IPv6"),
    (service("externalIPs: ['fd00::1', 'FD00:0::1']"), "externalIPs[1]: 'FD00:0::1': is a duplicate"),
    (service(f"externalIPs: [{'192.0.2.1,' * 1025}]"), "externalIPs: has 1,025 elements"),
    (
        service(
            f"externalIPs: [{','.join(f'192.0.2.{n}' for n in range(1, 201))}]",
            ports=",".join(f"{{name: p{n}, port: {n}}}" for n in range(1, 201)),
        ),
        "200 ports at 200 external addresses exceed 32,768 frontends",
    ),
    (balancer("clusterIP: None"), "spec.type: 'LoadBalancer': is not allowed for a headless"),
    (service("clusterIP: None, externalIPs: [192.0.2.1]"), "spec.externalIPs: is not allowed for a headless"),
    (service("clusterIP: None", ports="{port: 80, hostPort: 81}"), "hostPort: 81: is not allowed for a headless"),
    (service("loadBalancerIP: 192.0.2.1"), "'192.0.2.1': needs type: LoadBalancer"),
    (service(notes="service.cilia.io/pool: public"), "pool]: 'public': needs type: LoadBalancer"),
    (balancer(notes="lbipam.cilium.io/ips: '192.0.2.1,two'"), "ips]: 'two': must be an IP address"),
    (balancer(notes="lbipam.cilium.io/sharing-cross-namespace: a"), "'a': needs lbipam.cilium.io/sharing-key"),
    (balancer("loadBalancerClass: a.io/b", "service.cilia.io/pool: p"), "'p': is not allowed: a.io/b"),
    (balancer("loadBalancerSourceRanges: [10.0.0.0/33]"), "Ranges[0]: '10.0.0.0/33': must be a CIDR"),
    (balancer("loadBalancerSourceRanges: ['::ffff:10.0.0.0/104']"), "/104': is IPv4-mapped"),
    (balancer(f"loadBalancerSourceRanges: [{'10.0.0.0/8,' * 8193}]"), "at most 8,192 ranges"),
    (service("type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8]"), "Ranges: needs type: LoadBalancer"),
]
CHOICES = [
    (service(AFFINITY % 0), "timeoutSeconds: 0: must be 1 to 86400"),
    (service(AFFINITY % 86401), "timeoutSeconds: 86401: must be 1 to 86400"),
    (service("sessionAffinityConfig: {clientIP: {}}"), "needs sessionAffinity: ClientIP"),
    (service("sessionAffinity: Cookie"), "sessionAffinity: 'Cookie'"),
    (service("internalTrafficPolicy: local"), "did you mean Local?"),
    (service("externalTrafficPolicy: Local"), "externalTrafficPolicy: 'Local': needs type"),
    (service("trafficDistribution: PreferFar"), "trafficDistribution: 'PreferFar'"),
    (service(notes="service.cilium.io/lb-algorithm: round-robin"), "'round-robin': must be one of random"),
    (service(notes="service.cilium.io/lb-algoritm: maglev"), "did you mean service.cilium.io/lb-algorithm?"),
    (service(notes="service.cilia.io/lb-algorithm: maglev"), "did you mean service.cilium.io/lb-algorithm?"),
    (service(notes="services.cilium.io/src-ranges-policy: deny"), "did you mean service.cilium.io/src-ranges-policy?"),
    (service(notes="cilia.io/pool: public"), "did you mean service.cilia.io/pool?"),
    (service(notes="service.cilium.io/node: edge"), "node]: 'edge': unknown annotation for the kind Service ("),
    (service(notes="service.cilium.io/global: 'yes'"), "global]: 'yes': must be one of true, false"),
    (service(notes="io.cilium/service-affinity: near"), "service-affinity]: 'near': must be one of none, local"),
    (service(notes="service.cilia.io/clusters: 'b,,c'"), "'b,,c': must be 1 to 255 cluster names"),
    (service(notes="service.cilia.io/clusters: 'b,East'"), "'East': is not a valid name"),
    (service(notes=MAGLEV + "'1000'"), "'1000': must be one of 251"),
    (service(notes=MAGLEV + "251"), "251: must be a string"),
    (service(notes="service.cilia.io/maglev-table-size: '251'"), "'251': needs service.cilium.io/lb-algorithm"),
    (service(notes="service.cilium.io/forwarding-mode: ipip"), "'ipip': must be one of snat"),
    (service(notes="service.cilia.io/no-backend-response: wait"), "'wait': must be one of reject"),
    (service(notes="service.cilia.io/health-check-rise: '2'"), "'2': needs service.cilia.io/health-check"),
    (service(notes="service.cilia.io/health-check: tcp", ports="{port: 53, protocol: UDP}"), "no TCP port"),
    (checked("rise: '1'", "grpc"), "'grpc': must be one of tcp, http"),
    (checked("path: /", "tcp"), "'/': needs service.cilia.io/health-check: http"),
    (checked("path: healthz"), "'healthz': must be a URL path"),
    (checked(r'path: "/\r\nFLUSHALL"'), r"'/\r\nFLUSHALL': must be a URL path"),
    (checked(r'path: "/\n"'), r"'/\n': must be a URL path"),
    (checked("path: /a b"), "'/a b': must be a URL path"),
    (checked("path: /é"), "'/é': must be a URL path"),
    (checked("port: '65536'"), "port]: 65536: must be"),
    (checked("interval: 1ms"), "'1ms': must be 100ms to 60m"),
    (checked("timeout: nan"), "'nan': must be a duration"),
    (checked("fall: '0'"), "fall]: 0: must be 1 to 100"),
]
BACKENDS = [
    (service("backends: [db.example]"), "backends[0]: 'db.example': must be an IP address"),
    (service("backends: [10.0.0.1, {address: 10.0.0.1}]"), "backends[1].address: '10.0.0.1': is a duplicate"),
    (service("backends: [{address: 10.0.0.1, weight: 65536}]"), "weight: 65536: must be 0 to 65535"),
    (service("backends: [{address: 10.0.0.1, state: asleep}]"), "state: 'asleep'"),
    (service("backends: [{address: 10.0.0.1, nodeName: '*'}]"), "nodeName: '*': is not a valid name"),
    (sliced(kind="FQDN", addresses="a.example"), "addressType: 'FQDN': FQDN EndpointSlices are not supported"),
    (sliced(kind="IPv6"), "addresses[0]: '10.0.0.1': does not match the slice's addressType"),
    (sliced(addresses=""), "endpoints[0].addresses: needs an address"),
    (sliced().replace("service-name", "name"), "labels[kubernetes.io/service-name]: is required"),
    (sliced().replace(": web}", ": ''}"), "must name a Service"),
    (sliced("conditions: {ready: 'false'}"), "ready: 'false': must be true or false"),
    (sliced("conditions: {redy: false}"), "did you mean ready?"),
    (sliced("hints: {forZones: [east]}"), "forZones[0]: 'east': must be a mapping"),
    (sliced(ports="{port: 80, protocol: GRE}"), "must be one of TCP, UDP, SCTP"),
    (sliced(ports="{port: 80}, {port: 81}"), "ports[1]: is a duplicate"),
    (sliced(notes="service.cilia.io/weight: '-1'"), "weight]: '-1'"),
]
POOLS = [
    (pool(""), "spec.blocks: needs a block"),
    (pool("{cidr: 192.0.2.1}"), "cidr: '192.0.2.1': must be a CIDR"),
    (pool("{cidr: 192.0.2.0/24, start: 192.0.2.1}"), "blocks[0]: needs either"),
    (pool("{stop: 192.0.2.1}"), "start: is required"),
    (pool("{start: 192.0.2.9, stop: 192.0.2.1}"), "stop: '192.0.2.1': must not be less"),
    (pool("{start: 192.0.2.9, stop: 'fd00::1'}"), "stop: 'fd00::1': must have the same IP family"),
    (pool("{start: 126.0.0.1, stop: 128.0.0.1}"), "cannot use loopback"),
    (pool("{cidr: '::ffff:192.0.2.0/120'}"), "/120': Services cannot use IPv4-mapped"),
    (pool("{cidr: '::/0'}"), "'::/0': Services cannot use unspecified"),
    (pool("{start: 192.0.2.255}, {cidr: 192.0.2.0/24}"), "blocks[0]: overlaps blocks[1] at 192.0.2.255"),
    (pool(spec="allowFirstLastIPs: Never"), "allowFirstLastIPs: 'Never'"),
    (pool(spec="serviceSelector: {app: web}"), "serviceSelector.app: 'web': unknown field"),
]
BAD = [*OBJECTS, *PORTS, *ADDRESSES, *CHOICES, *BACKENDS, *POOLS]


def refusal(text: str) -> BadPolicy:
    with pytest.raises(BadPolicy) as caught:
        parse_objects(text, "web.yaml")
    return caught.value


@pytest.mark.parametrize(("text", "said"), BAD, ids=[said for _, said in BAD])
def test_invalid_lb_manifest_error_gives_file_line_and_field(text: str, said: str) -> None:
    error = refusal(text)
    assert said in str(error)
    assert str(error).startswith(f"web.yaml:{error.line}:{error.column}: {error.path}: ")


@pytest.mark.parametrize(
    ("address", "kind"),
    [
        ("0.0.0.0", "unspecified"),
        ("::", "unspecified"),
        ("127.0.0.53", "loopback"),
        ("::1", "loopback"),
        ("169.254.169.254", "link-local"),
        ("fe80::1", "link-local"),
        ("239.1.1.1", "multicast"),
        ("ff02::1", "multicast"),
        ("255.255.255.255", "broadcast"),
        ("::ffff:10.0.0.1", "IPv4-mapped"),
        ("fd00::1%eth0", "IPv6 zone"),
    ],
)
def test_special_purpose_address_is_rejected_in_every_lb_manifest_field(address: str, kind: str) -> None:
    """As slices did in Kubernetes (CVE-2021-25737)."""
    for text in (
        service(f"clusterIP: '{address}'"),
        service(f"externalIPs: ['{address}']"),
        service(f"backends: ['{address}']"),
        service(f"backends: [{{address: '{address}'}}]"),
        balancer(f"loadBalancerIP: '{address}'"),
        sliced(addresses=f"'{address}'"),
        pool(f"{{start: '{address}'}}"),
    ):
        error = refusal(text)
        assert (error.value, kind in error.reason) == (repr(address), True)


def test_all_lb_manifest_errors_are_reported_with_line_and_object() -> None:
    text = REFERENCE[0].replace("port: 80\n", "port: 70000\n").replace("port: 53", "port: 70001")
    first = refusal(text)
    assert [each.value in text.splitlines()[each.line - 1] for each in (first, *first.others)] == [True, True]
    assert str(first).endswith("(in shop/web)")


def test_lb_manifest_with_unicode_surrogate_is_rejected() -> None:
    (found,) = parse_objects(service(notes="a: odd"))
    assert "surrogate" in refusal(found.document.replace("odd", r"\ud800")).reason
