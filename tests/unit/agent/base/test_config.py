import pytest

from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig
from services.agent.base.config import Config, RoutingMode

NODE = ["--node", "node1", "--ipv4", "192.0.2.1"]


@pytest.mark.parametrize(
    ("pools", "versions"),
    [
        ([], (4,)),
        (["--pool6", "six"], (4, 6)),
        (["--pool", "", "--pool6", "six"], (6,)),
    ],
)
def test_configured_ip_pools_determine_pod_ip_families(pools: list[str], versions: tuple[int, ...]) -> None:
    assert load(Config, NODE + pools, {}).versions == versions


@pytest.mark.parametrize(
    ("flags", "field", "value"),
    [
        (["--ipv4", "nowhere"], "ipv4", "nowhere"),
        (["--ipv4", "fd00::1"], "ipv4", "fd00::1"),
        (["--ipv6", "192.0.2.1"], "ipv6", "192.0.2.1"),
        (["--ipv6", "fd00::/64"], "ipv6", "fd00::/64"),
        (["--pool", ""], "pool", ""),
    ],
)
def test_invalid_agent_setting_error_includes_field_and_value(flags: list[str], field: str, value: str) -> None:
    with pytest.raises(BadConfig) as caught:
        load(Config, NODE + flags, {})
    assert (caught.value.field, caught.value.value) == (field, value)


@pytest.mark.parametrize(
    ("flags", "field", "said"),
    [
        (["--masquerade-exclude", "192.0.2.0/33"], "masquerade_exclude", "192.0.2.0/33"),
        (["--masquerade-exclude", "192.0.2.1/24"], "masquerade_exclude", "has host bits set"),
        (["--labels", "=x"], "labels", "key is empty"),
        (["--maps-conntrack", "-1"], "maps.conntrack", "0 to 16777216"),
        (["--maps-memory-share", "0.9"], "maps.memory_share", "0 to 0.5"),
        (["--maps-least-entries", "0"], "maps.least_entries", "must be 1 to"),
        (["--routing", "magic"], "routing", "magic"),
        (["--drift-seconds", "soon"], "drift_seconds", "soon"),
        (["--drift-seconds", "0"], "drift_seconds", "above 0"),
        (["--conntrack-sweep-seconds", "nan"], "conntrack_sweep_seconds", "above 0"),
        (["--trace-seconds", "-1"], "trace_seconds", "0 to 86400"),
        (["--timeouts-tcp-seconds", "0"], "timeouts.tcp_seconds", "at least 1 second"),
        (["--cni-chained", "portmap,bandwidth"], "cni.chained", "limits bandwidth itself"),
        (["--no-such-setting", "1"], "no-such-setting", ""),
    ],
)
def test_invalid_agent_setting_error_describes_valid_values(flags: list[str], field: str, said: str) -> None:
    with pytest.raises(BadConfig) as caught:
        load(Config, NODE + flags, {})
    assert field.replace("-", "_") in str(caught.value).replace("-", "_")
    assert said in str(caught.value)


def test_agent_config_without_node_name_or_address_is_rejected() -> None:
    for flags in (["--node", "node1"], ["--ipv4", "192.0.2.1"]):
        with pytest.raises(BadConfig):
            load(Config, flags, {})


def test_nested_agent_settings_are_set_from_flags_and_environment() -> None:
    flags = [*NODE, "--maps-policy", "300", "--timeouts-tcp-seconds", "60", "--routing", "native"]
    config = load(Config, flags, {"CILIA_MAPS_NAT": "5000", "CILIA_POOL6": "six"})
    assert (config.maps.policy, config.maps.nat, config.timeouts.tcp_seconds) == (300, 5000, 60)
    assert (config.routing, config.versions) == (RoutingMode.NATIVE, (4, 6))


def test_networks_of_either_family_may_be_excluded_from_masquerading() -> None:
    config = load(Config, [*NODE, "--masquerade-exclude", "192.0.2.0/24,2001:db8::/32"], {})
    assert config.masquerade_exclude == ("192.0.2.0/24", "2001:db8::/32")
