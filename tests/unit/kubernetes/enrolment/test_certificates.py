"""Tests certificate renewal, and which name a node's certificate gets."""

from datetime import UTC, datetime, timedelta
from itertools import permutations

import pytest
from aiohttp import web
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from cilia.contracts.principals import Principal, Role
from cilia.runtime.net.tls import CERTIFICATE
from cilia.runtime.pki.authority import CA_LIFETIME, LIFETIME, make_authority, read_certificate
from services.kubernetes.enrolment.certificates import Files, Signer
from services.kubernetes.enrolment.issuer import AUDIENCE, NODE_NAME, TokenReviewStatus, User, node_of
from services.kubernetes.enrolment.members import Member, nodes_by_principal

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)
SIGNER = Signer(make_authority("one", NOW), ("192.0.2.1",))
POLICY, ETCD = Principal(Role.POLICY), Principal(Role.ETCD)
AGENT = "system:serviceaccount:ours:cilia-agent"


def generation(files: Files) -> str:
    return read_certificate(files[CERTIFICATE]).generation


def test_certificate_is_renewed_after_half_its_lifetime() -> None:
    first = SIGNER.renew(POLICY, {}, NOW)
    assert SIGNER.renew(POLICY, first, NOW + LIFETIME / 2 - DAY) == first
    second = SIGNER.renew(POLICY, first, NOW + LIFETIME / 2 + DAY)
    assert (second != first, generation(second)) == (True, generation(first))


def test_certificate_is_not_renewed_repeatedly_near_ca_expiry() -> None:
    late = NOW + CA_LIFETIME - 10 * DAY
    last = SIGNER.renew(POLICY, {}, late)
    assert SIGNER.renew(POLICY, last, late + DAY) == last


def test_ca_change_renews_all_certificates_but_address_change_only_server_ones() -> None:
    policy, etcd = SIGNER.renew(POLICY, {}, NOW), SIGNER.renew(ETCD, {}, NOW)
    moved = Signer(SIGNER.authority, ("192.0.2.1", "192.0.2.2"))
    assert moved.renew(POLICY, policy, NOW) == policy
    assert read_certificate(moved.renew(ETCD, etcd, NOW)[CERTIFICATE]).hosts == ("192.0.2.1", "192.0.2.2")
    assert Signer(make_authority("two", NOW), SIGNER.hosts).renew(POLICY, policy, NOW) != policy


@pytest.mark.parametrize(
    "content", [b"", b"nonsense", SIGNER.authority.certificate, SIGNER.issue(ETCD, "old", NOW)[CERTIFICATE]]
)
def test_invalid_certificate_is_replaced_with_newly_issued_one(content: bytes) -> None:
    holder = read_certificate(SIGNER.renew(POLICY, {CERTIFICATE: content}, NOW)[CERTIFICATE])
    assert (holder.principal, holder.generation in ("", "old")) == (POLICY, False)


@pytest.mark.parametrize("is_of_peers", [False, True])
def test_server_certificate_allows_client_auth_only_if_issued_for_peer_connections(is_of_peers: bool) -> None:
    pem = Signer(SIGNER.authority, SIGNER.hosts, is_of_peers).issue(ETCD, "", NOW)[CERTIFICATE]
    usages = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert (ExtendedKeyUsageOID.CLIENT_AUTH in list(usages)) == is_of_peers


def test_older_node_gets_certificate_name_when_normalized_node_names_collide() -> None:
    older, younger = Member("a.b", "1", "2030-01-01T00:00:00Z"), Member("a-b", "2", "2030-01-02T00:00:00Z")
    for members in permutations((older, younger)):
        assert nodes_by_principal(members) == {Principal(Role.AGENT, "a-b"): older}


def test_agent_pod_token_identifies_its_node() -> None:
    assert node_of(TokenReviewStatus(True, (AUDIENCE,), User(AGENT, {NODE_NAME: ["node1"]})), "ours") == "node1"


@pytest.mark.parametrize(
    "verdict",
    [
        TokenReviewStatus(False, (AUDIENCE,), User(AGENT, {NODE_NAME: ["node1"]})),
        TokenReviewStatus(True, ("https://kubernetes.default.svc",), User(AGENT, {NODE_NAME: ["node1"]})),
        TokenReviewStatus(True, (AUDIENCE,), User("system:serviceaccount:theirs:cilia-agent", {NODE_NAME: ["node1"]})),
        TokenReviewStatus(True, (AUDIENCE,), User("system:serviceaccount:ours:default", {NODE_NAME: ["node1"]})),
        TokenReviewStatus(True, (AUDIENCE,), User(AGENT)),
        TokenReviewStatus(True, (AUDIENCE,), User(AGENT, {NODE_NAME: ["node1", "node2"]})),
    ],
)
def test_node_certificate_request_with_non_agent_token_is_forbidden(verdict: TokenReviewStatus) -> None:
    with pytest.raises(web.HTTPForbidden):
        node_of(verdict, "ours")
