"""Tests that the documentation's examples work exactly as printed.

They run in private mount and PID namespaces, because their names may be in use on the machine.
"""

import re
import shlex
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules

import pytest

from cilia import contracts
from cilia.cli.localcluster.terminal import run_in_pty, shell_environment
from tools.tree import ROOT

pytestmark = pytest.mark.cluster

GUIDE = (ROOT / "docs/getting-started/quickstart.md").read_text()
PAGE = (ROOT / "docs/reference/integration.md").read_text()
CLIENT = (ROOT / "docs/reference/python-client.md").read_text()
APART = "timeout --signal=KILL 280 unshare --mount --pid --fork --mount-proc --kill-child bash -eo pipefail -c"
FRESH = "mount -t tmpfs run /run; mount -t bpf bpf /sys/fs/bpf"


def blocks(page: str, language: str = "") -> list[str]:
    return [text for found, text in re.findall(r"```(\w*)\n(.*?)```", page, re.DOTALL) if found == language]


def paste(*lines: str) -> str:
    """Return what a terminal of 80 columns shows of lines that all succeed."""
    script = shlex.quote("\n".join((FRESH, *lines)))
    code, shown = run_in_pty(f"{APART} {script}", 80, shell_environment(NO_COLOR="1", PYTHONUNBUFFERED="1"))
    assert code == 0, shown
    return shown


def test_first_policy_and_integration_examples_work_as_documented(tmp_path: Path) -> None:
    typed, promised = blocks(GUIDE.partition("## A first policy")[2])[:2]
    *play, clean_up = typed.splitlines()
    issue, run = blocks(CLIENT, "sh")[0].splitlines()
    sources = ((ROOT / "examples/clients/drops.py").read_text(), *blocks(CLIENT, "python"))
    for name, source in zip(("flows", "policies", "table"), sources, strict=True):
        (tmp_path / name).mkdir()
        (tmp_path / name / "example").write_text(source)
    ping = "! ip netns exec catalog ping -c 1 -W 0.2 $frontend"
    shown = paste(
        f"cd {tmp_path}; cilia demo --copy-examples examples",
        *play,
        f"export HOME={tmp_path}; {issue}",
        f"cd {tmp_path}/policies; {run}",
        f"cd ../flows; {run} >out & until grep 'ALERT .* policy-denied' out; do kill -0 $!; {ping}; done; kill $!",
        f'cd ../table; {run} >out & until grep "shop frontend $frontend" out; do kill -0 $!; sleep 0.2; done; kill $!',
        clean_up,
    )
    assert "dropped; but why?" in shown
    assert promised.partition(" ")[2] in shown
    assert "pod frontend " in shown
    assert re.search("created CiliumNetworkPolicy/shop/from-the-bus\napply: .*spec.endpointSelectr", shown)


def test_demo_output_is_complete_and_fits_80_columns() -> None:
    shown = paste("cd /; CILIA_NATS_URLS=nats://127.0.0.1:1 cilia demo")
    assert [line for line in shown.splitlines() if len(line) > 80] == []
    assert re.search(r"client +server +IPv4 +IPv6", shown)
    for told in ("7 components", "policy explain", "policy diff", "newly allowed  edge/monitoring", "policy rollback"):
        assert told in shown
    assert re.search(r"pay.example.test +198.51.100.10 +shop/cart-1 .* yes", shown)


def test_every_documented_message_type_exists() -> None:
    modules = [import_module(found.name) for found in iter_modules(contracts.__path__, "cilia.contracts.")]
    known = {name for module in modules for name in vars(module)}
    named = set(re.findall(r"`([A-Z][a-z]+[A-Z]?[A-Za-z]*)`", PAGE))
    assert named <= known
