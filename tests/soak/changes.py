"""Everyday changes, which a soak makes during its faults. None of them may break a request."""

import time
from functools import partial
from itertools import count

from laboratory.certificates import secret_manifest, self_signed
from tests.soak.manifests import GATEWAY_HOST, SWITCHES, east_policies
from tests.soak.parts import EDGE
from tests.soak.site import retry

WAIT = ("--wait", "--timeout", "30s")
DRAIN_SECONDS = 3
"""The time that an old backend has for the requests that it has received."""
_serials = count()


def apply_policies(site, opened):
    for name, switch in site.switches.items():
        switch.ask(name in opened)
    policies = east_policies(site.east.layout.name, site.west.layout.name, opened)
    retry(partial(site.cilia, "policy", "apply", "-f", "-", "--force", *WAIT, documents=policies))
    for name, switch in site.switches.items():
        switch.enforce(name in opened)


def edit_policies(site, random):
    """Flip most of the switches, and then the others."""
    opened = {name for name, switch in site.switches.items() if True in switch.in_force}
    apply_policies(site, opened ^ {*random.sample(SWITCHES, 3)})
    time.sleep(2)
    apply_policies(site, opened ^ {*SWITCHES})


def roll_out(site, _random):
    """Replace the backends of the Service and the gateway one after another."""
    for name in (f"web-{node}" for node in EDGE):
        old = site.pods[name]
        site.start_pod(name)
        retry(partial(site.cilia, "service", "mark", "shop/web", old.endpoint.name, "--state", "terminating", *WAIT))
        time.sleep(DRAIN_SECONDS)
        site.stop_serving(old)
        retry(old.delete)


def rotate_keys(site, _random):
    """Replace the WireGuard keys of both clusters."""
    retry(partial(site.cilia, "encrypt", "rotate", "--timeout", "90s"))


def trust(site, certificates):
    (draft := site.trusted.with_suffix(".new")).write_bytes(certificates)
    draft.replace(site.trusted)


def renew_gateway_certificate(site, _random):
    """Afterwards, clients accept only the new certificate."""
    items = self_signed(f"issuer-{next(_serials)}.test", GATEWAY_HOST)
    trust(site, items["tls.crt"] + (site.trusted.read_bytes() if site.trusted.exists() else b""))
    time.sleep(1)  # a running curl has read the former file
    retry(partial(site.cilia, "secret", "apply", "-f", "-", *WAIT, documents=[secret_manifest("shop/shop", items)]))
    time.sleep(1)
    trust(site, items["tls.crt"])


CHANGES = {
    "edit-policies": edit_policies,
    "roll-out": roll_out,
    "rotate-keys": rotate_keys,
    "renew-gateway-certificate": renew_gateway_certificate,
}
