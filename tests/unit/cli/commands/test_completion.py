"""Tests tab completion in real shells."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from cilia.runtime.net.readiness import readable
from laboratory.wait import PATIENCE_SECONDS
from tests.unit.cli.commands.fake_cluster import Run

SHELLS = {
    "bash": ("--norc", 'cilia() { echo "ran $*."; }; source _cilia'),
    "zsh": ("-f", 'cilia() { echo "ran $*."; }; fpath+=($PWD); autoload compinit; compinit -u'),
    "fish": ("--no-config", 'function cilia; echo "ran $argv."; end; source _cilia'),
}
LINES = {
    "endp\trela\t--repl\t": "endpoint relabel --replace",
    "policy app\t-f sho\t": "policy apply -f shop.yaml",
    "get netp\t--all-n\t": "get netpol --all-namespaces",
    "appl\t--recu\t": "apply --recursive",
    "valid\t-f sho\t": "validate -f shop.yaml",
    "dele\t-f sho\t": "delete -f shop.yaml",
    "get endpointslices\t--ign\t": "get endpointslices --ignore-not-found",
    "obse\t--to-nam\t": "observe --to-namespace",
    "node list -o ya\t": "node list -o yaml",
    "monitor --to-nam\t": "monitor --to-namespace",
}


def read_until(terminal: int, text: str) -> None:
    shown = b""
    while text.encode() not in shown:
        assert readable([terminal], PATIENCE_SECONDS), shown.decode(errors="replace")
        shown += os.read(terminal, 4096)


@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_commands_subcommands_options_and_files(
    cilia: Callable[..., Run], tmp_path: Path, shell: str
) -> None:
    option, preparation = SHELLS[shell]
    (tmp_path / "_cilia").write_text(cilia("completion", shell).out)
    (tmp_path / "shop.yaml").touch()
    ours, theirs = os.openpty()
    command = ("env", f"HOME={tmp_path}", "TERM=xterm", "setsid", "--ctty", shell, option, "-i")
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, cwd=tmp_path) as process:
        try:
            os.write(ours, f"{preparation}\n".encode())
            for typed, meant in LINES.items():
                os.write(ours, f"cilia {typed}\n".encode())
                read_until(ours, f"ran {meant}.")
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)
