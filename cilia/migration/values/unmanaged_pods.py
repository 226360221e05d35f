"""Converts the options with which Cilium's operator restarts the pods that it does not manage."""

from typing import Final

from cilia.contracts.label_selectors import LabelSelector
from cilia.manifests.documents import Value
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.dns import read_seconds
from cilia.migration.values.readers import boolean

KEYS: Final = tuple(f"operator.unmanagedPodWatcher.{name}" for name in ("restart", "intervalSeconds", "selector"))
CILIUM_SELECTOR: Final = "k8s-app=kube-dns"
MAX_SECONDS: Final = 86_400


def convert_unmanaged_pods(to: Conversion) -> None:
    """Turn on the restart only if the installation names an option, and all options are valid."""
    restart, interval, selector = KEYS
    given = to.installation.given
    is_on, seconds = to.read(restart, boolean, True), to.read(interval, _read_interval, 15)
    selects_all = selector in given and given[selector].value == ""
    labels = to.read(selector, _read_selector, "" if selects_all else CILIUM_SELECTOR)
    if is_on and seconds and given.keys() & KEYS and not to.findings.keys() & KEYS:
        to.write("unmanagedPods", {"restart": True, "selector": labels, "intervalSeconds": seconds}, *KEYS)
    to.accept("no pod is restarted", *KEYS)


def _read_interval(value: Value) -> int:
    return min(read_seconds(f"{value}s" if str(value).isdecimal() else value), MAX_SECONDS)


def _read_selector(value: Value) -> str:
    LabelSelector.parse(str(value))
    return str(value)
