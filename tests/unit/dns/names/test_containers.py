"""The resolver's settings, and the names and the resolv.conf of containers."""

import json

import pytest
from msgspec.structs import replace

from cilia.client.docker.containers import COMPOSE_PREFIX, aliases_of
from cilia.contracts.pod_names import POD_NAMES, PodNames
from cilia.contracts.tables import Endpoint
from cilia.model.dns.resolv_conf import ResolvConf, parse_resolv_conf
from cilia.runtime.errors import BadConfig
from services.agent.base.config import Config
from services.agent.features.cni.hook import set_resolver
from services.agent.features.names.settings import NamesConfig
from services.agent.features.workloads.settings import KubernetesConfig
from services.agent.programs.preflight.firewall import Table, find_blocks
from services.identity.endpoints import EndpointIndex

WANTED = ResolvConf(("10.1.0.1",), ("shop.svc.cluster.local",), ("ndots:5",))
ENABLED = {"node": "n", "ipv4": "192.0.2.1", "names": NamesConfig(enabled=True)}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("domain", "Cluster.Local."),
        ("upstreams", ("dns.test",)),
        ("upstreams", ("none", "192.0.2.1")),
        ("upstreams", ("192.0.2.1:0",)),
        ("resolv_conf", ""),
        ("port", 30_053),
    ],
)
def test_invalid_dns_resolver_setting_error_names_the_setting(field, value):
    with pytest.raises(BadConfig, match=rf"names\.{field}"):
        NamesConfig(**{field: value})


def test_upstream_dns_server_addresses_may_include_port():
    config = NamesConfig(upstreams=("2001:db8::53", "[::1]:54", "192.0.2.1:55"))
    assert config.servers == (("2001:db8::53", 53), ("::1", 54), ("192.0.2.1", 55))


def test_built_in_dns_resolver_cannot_be_enabled_under_kubernetes():
    with pytest.raises(BadConfig, match="CoreDNS"):
        Config(**ENABLED, kubernetes=KubernetesConfig(enabled=True))


@pytest.mark.parametrize(("protocol", "is_blocked"), [("udp", True), ("th", False)])
def test_host_firewall_check_requires_dns_resolver_port_open_for_tcp_and_udp(protocol, is_blocked):
    findings = find_blocks(Config(**ENABLED), [Table("filter", {"input"}, [(protocol, range(53, 54))])])
    assert ("resolver" in str(list(findings))) == is_blocked


def test_compose_service_dns_name_is_given_only_to_its_regular_containers():
    labels = {f"{COMPOSE_PREFIX}service": "My_API", f"{COMPOSE_PREFIX}config-hash": "1"}
    assert aliases_of("c", labels, {}) == ("c", "my_api")
    assert aliases_of("c", labels | {f"{COMPOSE_PREFIX}oneoff": "True"}, {}) == ("c",)
    assert aliases_of("c", labels, image_labels=labels) == ("c",)


def test_pod_dns_table_has_only_local_cluster_pods_with_dns_names():
    index, row = EndpointIndex(), Endpoint("n", 1, 300, "10.1.0.2", namespace="shop", dns_names=("db",))

    def rows_after(**changed):
        return [each.row for each in index.put(replace(row, **changed), 1) if each.table is POD_NAMES]

    assert rows_after(node="west/n") == rows_after(dns_names=()) == []
    assert rows_after() == [PodNames("shop", ("db",), ("10.1.0.2",))]
    assert rows_after(dns_names=()) == [None]


def test_container_resolv_conf_keeps_its_own_search_domains_and_options():
    own = parse_resolv_conf("nameserver 192.0.2.1\nsearch corp.test .\noptions ndots:2 edns0\n")
    expected = ResolvConf(WANTED.nameservers, (*WANTED.search, "corp.test"), ("ndots:2", "edns0"))
    assert parse_resolv_conf(WANTED.extended(own).text()) == expected


@pytest.mark.parametrize("link", ["etc", "etc/resolv.conf", None])
def test_resolv_conf_hook_cannot_write_host_file_via_image_symlink_or_rootfs(tmp_path, link):
    bundle, host = tmp_path / "store/overlay-containers/id/userdata", tmp_path / "host"
    root = tmp_path / "store/merged" if link else host
    bundle.mkdir(parents=True)
    (bundle / "config.json").write_text(json.dumps({"root": {"path": str(root)}}))
    (host / "etc").mkdir(parents=True)
    (host / "etc/resolv.conf").write_text("untouched")
    if link:
        (root / link).parent.mkdir(parents=True)
        (root / link).symlink_to(host / link)
    set_resolver(bundle, WANTED, previous=None)
    assert (host / "etc/resolv.conf").read_text() == "untouched"
