"""Properties of Envoy's resources that a short run of Envoy cannot show."""

from pathlib import Path

from cilia.contracts.layer7 import HttpRule, Layer7, Layer7Rule, Unmatched
from cilia.envoy.xds.session import LISTENER, ROUTES
from cilia.model.http.files import Listener, ProxySettings
from services.proxy.resources.listeners import resources_for

SETTINGS = ProxySettings(envoy="envoy", workers=2, versions=(4, 6), pin_directory="", ingress_block=1, mtu_bytes=1500)


def translate(*rules, unmatched=Unmatched.DENY):
    listener = Listener(id=2, egress=False, subject=256, policy=Layer7(rules, unmatched))
    return resources_for(listener, port=80, settings=SETTINGS, secrets={}, directory=Path())[0]


def test_change_of_http_rules_changes_only_envoy_routes():
    before = translate(Layer7Rule(1, http=(HttpRule("GET"),)))
    after = translate(*(Layer7Rule(n, http=(HttpRule("PUT"),)) for n in (2, 3)), unmatched=Unmatched.AUDIT)
    assert {kind for kind in after if before[kind] != after[kind]} == {ROUTES}


def test_envoy_idle_timeouts_are_disabled():
    (listener,) = translate(Layer7Rule())[LISTENER].values()
    http, tcp = (chain["filters"][-1]["typed_config"] for chain in listener["filter_chains"])
    timeouts = http["stream_idle_timeout"], http["common_http_protocol_options"]["idle_timeout"], tcp["idle_timeout"]
    assert set(timeouts) == {"0s"}
