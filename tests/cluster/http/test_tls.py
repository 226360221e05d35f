"""Server names, termination and origination of TLS, and the secrets that they need."""

import json
import ssl
import tarfile
from base64 import b64encode

import pytest

from cilia.model.http.files import STATE_FILE, proxy_directory
from laboratory.certificates import secret_manifest, self_signed
from laboratory.wait import block_until
from tests.cluster.http.test_waits import stuck
from tests.cluster.http.web import PORT, PUBLIC, connect, policy, status
from tests.cluster.resolvers.site import Site, address
from tests.unit.model.policy import corpus

pytestmark = pytest.mark.cluster

NAME, OTHER = "web.test", "other.test"
FRONT, BACK = self_signed(NAME, OTHER, "wrong.test"), self_signed(NAME, OTHER, "one.one.one.one")
"""The certificates of Envoy and of the server."""
TERMINATING = {"terminatingTLS": {"secret": {"name": "front"}}}
ORIGINATING = {"originatingTLS": {"secret": {"name": "roots"}}}
TOKEN = "c4n4ry-value"


def https(machine, target, trusted, path="/public", *, name=NAME, port=PORT):
    """Return the status of a request, or "untrusted", or "refused". A timeout is an error."""
    context = ssl.create_default_context(cadata=trusted["tls.crt"].decode())
    try:
        with connect(machine, target, port) as connection:
            connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
            return connection.status(path, headers={"Host": name})
    except ssl.SSLCertVerificationError:
        return "untrusted"
    except (ssl.SSLError, ConnectionError):
        return "refused"


def has_token(cluster, node):
    file = proxy_directory(cluster.layout.node_state(node)) / STATE_FILE
    try:
        return b64encode(TOKEN.encode()) in file.read_bytes()
    except FileNotFoundError:
        return False


@pytest.fixture
def store(policies):
    """Return a function that stores secrets in the namespace shop."""

    def apply(options=("--wait",), **secrets):
        items = [secret_manifest(f"shop/{name}", each) for name, each in secrets.items()]
        run = policies.cilia("secret", "apply", *options, "-f", "-", text=json.dumps({"kind": "List", "items": items}))
        assert run.returncode == 0, run.stderr

    yield apply
    run = policies.cilia("secret", "delete", "-n", "shop", "--ignore-not-found", "front", "roots", "token")
    assert run.returncode == 0, run.stderr


@pytest.fixture
def tls(tmp_path):
    (tmp_path / "back.pem").write_bytes(b"".join(BACK.values()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "back.pem")
    return context


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_sni_policy_allows_only_listed_server_name(policies, client, server, serve, tls, direction):
    seen = serve(server, tls=tls)
    policies.apply(policy(direction, serverNames=[NAME]))
    for target in server.addresses:
        assert [https(client, target, BACK, name=name) for name in (NAME, OTHER)] == [200, "refused"]
        assert status(client, target) == "reset"
    assert [each.source for each in seen] == list(client.addresses)


def test_cilium_sni_example_allows_only_listed_name(cluster, policies, server, serve, tls):
    example = (corpus.directory() / "cilium-policies/l4/l4_sni.yaml").read_text()
    pod = cluster.pod("node1", "default", "service", {"app": "myService"})
    serve(server, 443, tls)
    policies.apply(example)
    found = [https(pod, server.addresses[0], BACK, name=name, port=443) for name in ("one.one.one.one", NAME)]
    assert found == [200, "refused"]


def test_tls_termination_tracks_secret_lifecycle(policies, client, server, seen, store):
    target = server.addresses[0]
    policies.apply(policy("ingress", PUBLIC))
    assert "node2: secret shop/front is missing" in stuck(policies, policy("ingress", PUBLIC, **TERMINATING))
    assert https(client, target, FRONT) == "refused"
    block_until(lambda: "shop/front" in policies.cilia("status").stdout)
    store(front=FRONT)
    assert https(client, target, FRONT) == 200
    assert https(client, target, FRONT, "/admin") == 403

    def is_rotated():
        found = https(client, target, renewed)
        assert found in (200, "untrusted")
        return found == 200

    store(options=(), front=(renewed := self_signed(NAME)))
    block_until(is_rotated)
    assert policies.cilia("secret", "delete", "shop/front", "--wait").returncode == 0
    assert https(client, target, renewed) == "refused"
    assert {each.path for each in seen} == {"/public"}


def test_tls_origination_verifies_server_name_and_ca(policies, client, server, serve, tls, store):
    serve(server, tls=tls)
    store(front=FRONT, roots={"ca.crt": BACK["tls.crt"]})
    policies.apply(policy("egress", PUBLIC, **TERMINATING, **ORIGINATING))
    for target in server.addresses:
        assert [https(client, target, FRONT, path) for path in ("/public", "/admin")] == [200, 403]
        assert https(client, target, FRONT, name="wrong.test") == 503
    store(roots={"ca.crt": self_signed("stranger.test")["tls.crt"]})
    block_until(lambda: https(client, server.addresses[0], FRONT) == 503)


def test_tls_is_inspected_only_for_the_addresses_of_an_allowed_fqdn(cluster, client, serve, tls, store, tmp_path):
    store(front=FRONT, roots={"ca.crt": BACK["tls.crt"]})
    dns = {"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": "*"}]}}
    with Site(cluster, tmp_path) as site:
        site.serve(hosts={NAME: [address(1)], OTHER: [address(2)]})
        serve(site.world, tls=tls)
        site.policies.apply(
            policy("egress", name="dns", peers={"toEntities": ["cluster"]}, **dns)
            + policy("egress", PUBLIC, peers={"toFQDNs": [{"matchName": NAME}]}, **TERMINATING, **ORIGINATING)
        )
        allowed, other = map(site.open_resolver(pod=client), (NAME, OTHER))
        assert [https(client, allowed, FRONT, path) for path in ("/public", "/admin")] == [200, 403]
        assert status(client, other, seconds=0.5) == "dropped"


def test_broader_allow_rule_does_not_disable_tls_interception_or_header_rewrites(
    cluster, client, serve, tls, store, tmp_path
):
    store(roots={"ca.crt": BACK["tls.crt"]})
    rule = PUBLIC | {"headerMatches": [{"name": "Authorization", "value": "none", "mismatch": "DELETE"}]}
    target, headers = address(1), {"Host": NAME, "Authorization": TOKEN}
    with Site(cluster, tmp_path) as site:
        seen = serve(site.world, tls=tls)
        narrow = policy("egress", rule, peers={"toCIDR": [f"{target}/32"]}, **ORIGINATING)
        for peers in {"toEntities": ["world"]}, {"toCIDR": ["0.0.0.0/0"]}, {}:
            site.policies.apply(narrow + policy("egress", name="wider", peers=peers))
            assert [status(client, target, path, headers=headers) for path in ("/public", "/admin")] == [200, 200]
            assert ["Authorization" in each.headers for each in seen[-2:]] == [False, True]


def test_http_header_is_added_from_a_secret_for_the_first_request_of_a_new_pod(cluster, policies, server, seen, store):
    store(token={"value": TOKEN.encode()})
    match = {"name": "x-pass", "secret": {"name": "token"}, "mismatch": "ADD"}
    policies.apply(policy("egress", {"headerMatches": [match]}))
    pod = cluster.pod("node1", "shop", "late", {"app": "client"})
    assert status(pod, server.addresses[0]) == 200
    assert TOKEN in seen[0].headers.values()


@pytest.mark.usefixtures("seen")
def test_http_header_secret_is_sent_only_to_node_that_enforces_its_rule(
    cluster, policies, client, server, store, tmp_path
):
    store(token={"value": TOKEN.encode()})
    match = {"name": "x-pass", "secret": {"name": "token"}}
    policies.apply(policy("egress", PUBLIC) + policy("ingress", {"headerMatches": [match]}))
    assert [status(client, server.addresses[0], headers={"x-pass": each}) for each in (TOKEN, "guess")] == [200, 403]
    assert [has_token(cluster, node) for node in ("node1", "node2")] == [False, True]

    assert policies.cilia("sysdump", "--file", str(tmp_path / "dump.tar.gz")).returncode == 0
    with tarfile.open(tmp_path / "dump.tar.gz") as archive:
        files = {each.name: archive.extractfile(each).read() for each in archive if each.isfile()}
    files |= {str(each): each.read_bytes() for each in cluster.layout.directory.rglob("*.log")}
    files["flows"] = policies.cilia("observe", "--last", "200", "-o", "json").stdout.encode()
    assert [name for name, data in files.items() if TOKEN.encode() in data or b64encode(TOKEN.encode()) in data] == []
