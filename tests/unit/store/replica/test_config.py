"""Tests that components reject invalid settings at startup, naming the setting and value."""

import pytest

from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig
from services.identity.config import Config as IdentityConfig
from services.ipam.config import Config as IpamConfig


@pytest.mark.parametrize(
    ("kind", "settings", "named"),
    [
        (ReplicaConfig, {"concurrency": 0}, "concurrency"),
        (ReplicaConfig, {"election_seconds": -1}, "election_seconds"),
        (IdentityConfig, {"concurrency": 0}, "concurrency"),
        (IdentityConfig, {"gc_seconds": 0.0}, "gc_seconds"),
        (IdentityConfig, {"gc_per_second": -1.0}, "gc_per_second"),
        (IpamConfig, {"election_seconds": 0}, "election_seconds"),
        (IpamConfig, {"stale_seconds": 0.0}, "stale_seconds"),
        (IpamConfig, {"dead_seconds": 30.0}, "dead_seconds"),
        (IpamConfig, {"dead_seconds": -1.0}, "dead_seconds"),
        (IpamConfig, {"stale_seconds": 60.0, "dead_seconds": 59.0}, "dead_seconds"),
    ],
)
def test_invalid_component_setting_error_names_the_setting(
    kind: type[ReplicaConfig], settings: dict[str, float], named: str
) -> None:
    with pytest.raises(BadConfig, match=named) as refused:
        kind(**settings)  # type: ignore[arg-type]
    assert str(settings[named]) in str(refused.value)


def test_default_component_config_is_valid_and_has_replica_name() -> None:
    assert all(kind().replica for kind in (ReplicaConfig, IdentityConfig, IpamConfig))


def test_dead_node_timeout_can_be_disabled() -> None:
    assert IpamConfig(dead_seconds=0.0).dead_seconds == 0
    assert IpamConfig(stale_seconds=10.0, dead_seconds=10.5).dead_seconds == 10.5
