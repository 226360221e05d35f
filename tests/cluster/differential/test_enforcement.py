"""The comparison means something: the rules are enforced, and the baselines bypass Envoy."""

import socket
import ssl

import pytest

from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.pairs import DIRECTIONS, Port
from tests.cluster.differential.test_names import post_to_each
from tests.cluster.differential.zone import UNKNOWN_ADDRESS

pytestmark = pytest.mark.cluster


def test_envoy_logs_requests_only_for_endpoints_with_l7_rules(site):
    with site.through_envoy():
        site.compare(lambda pair: post_to_each(pair, [pair.host], [Port.NGINX]), [200])
    ends = [name for name, _ in site.count_requests() if name]
    assert sorted(ends) == sorted(pair.name for pair in site.pairs for _ in DIRECTIONS[pair.rules])


def test_unlisted_tls_server_name_is_blocked_only_when_policy_applies(site):
    def connects(pair):
        context = ssl.create_default_context(cafile=pair.certificate)
        with socket.create_connection((pair.host, int(Port.NGINX_TLS)), TIMEOUT_SECONDS) as tcp:
            try:
                context.wrap_socket(tcp, server_hostname="unlisted.shop.test").close()
            except (ssl.SSLError, ConnectionError):
                return False
        return True

    site.compare(lambda pair: connects(pair) == (pair.rules == "none"), True)


def test_ip_without_dns_lookup_is_blocked_only_under_fqdn_policy(site):
    def connects(pair):
        seconds = TIMEOUT_SECONDS if pair.rules == "none" else 1
        try:
            socket.create_connection((UNKNOWN_ADDRESS, int(Port.CDN_WITHOUT_ENVOY)), seconds).close()
        except TimeoutError:
            return False
        return True

    site.compare(lambda pair: connects(pair) == (pair.rules == "none"), True, site.to_world)
