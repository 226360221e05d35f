"""Runs each command's first example as the unprivileged user ``nobody``.

The process may read all files, because Python may be installed in root's home directory.
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

from cilia.cli.commands.cli import build_parser, main
from tools.schema import every_parser
from tools.tree import ROOT

NOBODY = ("setpriv", "--reuid=65534", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
ON_FILES_ALONE = {"completion", "version", "restore", "validate", "policy validate", "policy verdicts", "policy test"}
ON_FILES_ALONE |= {"secret apply", "secret create"}  # their examples fail on the files, before they connect
BY_KUBECTL = {"install", "upgrade", "uninstall", "migrate check", "migrate cleanup", "migrate node", "migrate status"}


def print_those_that_need_no_root() -> None:
    os.environ |= {"PATH": "/nowhere", "KUBECONFIG": "/nowhere"}  # no example may reach somebody's cluster
    for parser in every_parser(build_parser()):
        if parser.get_default("run"):
            example = re.findall(r"cilia ([^>&\n]*)", parser.epilog or "")[0]
            with redirect_stdout(StringIO()), redirect_stderr(StringIO()) as said:
                code = main(shlex.split(re.sub(r"\w+\.yaml", "examples/shop", example)))
            if not (code and "needs root" in said.getvalue()):
                print(parser.prog.removeprefix("cilia "))
                print(said.getvalue(), file=sys.stderr)


def test_privileged_commands_report_that_root_is_required_when_run_unprivileged() -> None:
    command = (*NOBODY, sys.executable, "-m", __name__)
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    others = {name for name in run.stdout.splitlines() if not name.startswith("pki")}  # its files may be root's
    assert (run.returncode, others) == (0, ON_FILES_ALONE | BY_KUBECTL), run.stderr


if __name__ == "__main__":
    print_those_that_need_no_root()
