"""Tests the CLI's exit codes, messages and help.

No test here needs a cluster, and only one starts a process.
"""

import argparse
import json
import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cilia.cli.commands.cli import build_parser, main
from cilia.cli.commands.grammar import reorder_arguments
from cilia.cli.commands.output import inform
from cilia.cli.localcluster.terminal import run_in_pty, shell_environment
from cilia.runtime.errors import Failure, Unavailable
from tests.unit.cli.commands.fake_cluster import Run
from tools import schema

Cilia = Callable[..., Run]


def every_parser() -> Iterator[argparse.ArgumentParser]:
    return schema.every_parser(build_parser())


WRONG_USAGE = [
    ((), "COMMAND"),
    (("bogus",), "'bogus'"),
    (("policy",), "SUBCOMMAND"),
    (("policy", "bogus"), "'bogus'"),
    (("policy", "apply"), "-f/--file"),
    (("policy", "wait", "soon"), "'soon'"),
    (("policy", "wait", "--timeout", "soon"), "'soon' is not a time in seconds"),
    (("policy", "wait", "--timeout", "0"), "'0' is not a time in seconds above 0"),
    (("policy", "wait", "--timeout", "nan"), "'nan' is not a time in seconds above 0"),
    (("monitor", "--count", "-3"), "'-3' is not a whole number above 0"),
    (("monitor", "--timeout", "inf"), "'inf' is not a time in seconds above 0"),
    (("map", "get", "--node", "node1", "cilia_ipcache", "--limit", "0"), "'0' is not a whole number above 0"),
    (("map", "list"), "--node"),
    (("polcy", "list"), "did you mean policy?"),
    (("policy", "aply"), "did you mean apply?"),
    (("policy", "list", "--namspace", "shop"), "did you mean --namespace?"),
    (("endpoint", "list", "-l", "app in web"), "app in web"),
    (("endpoint", "list", "-o", "jsonpath={.a"), "a brace is not closed"),
    (("endpoint", "relabel", "shop/web", "-l", "a=b c"), "'a=b c' is not a valid label"),
    (("monitor", "--verdict", "droped"), "did you mean dropped?"),
    (("monitor", "--port", "65536"), "'65536' is not a number from 0 to 65535"),
    (("policy", "apply", "-f", "https://example.org/x.yaml"), "URLs are not supported"),
    (("policy", "delete"), "specify policy names"),
    (("endpoint", "create", "shop/web", "--node", "node1"), "--netns"),
    (("endpoint", "relabel", "shop/web", "-l", "web"), "'web' is not key=value"),
    (("endpoint", "relabel", "shop/web", "-l", "=web"), "'=web' is not key=value"),
    (("node", "list", "-o", "xml"), "'xml'"),
    (("cluster", "up", "--nodes", "many"), "'many'"),
    (("cluster", "up", "--nodes", "0"), "cannot start 0 nodes: a local cluster must have 1 to 200 nodes"),
    (("cluster", "up", "--nodes", "201"), "cannot start 201 nodes"),
    (("cluster", "up", "--replicas", "0"), "cannot start 0 replicas: each component must have 1 to 5 replicas"),
    (("cluster", "up", "--name", "Shop"), "cluster name 'Shop'"),
    (("cluster", "up", "--name", "../etc"), "cluster name '../etc'"),
    (("cluster", "up", "--name", "x" * 33), "at most 32 characters"),
    (("service", "trcae"), "did you mean trace?"),
    (("service", "delete"), "specify Service names"),
    (("service", "mark", "web", "web-1"), "specify --state or --weight"),
    (("service", "mark", "web", "web-1", "--weight", "65536"), "'65536' is not a whole number from 0 to 65535"),
    (("service", "mark", "web", "web-1", "--state", "gone"), "'gone'"),
    (("service", "trace", "--to", "web"), "--from"),
    (("--nats",), "--nats"),
]


@pytest.mark.parametrize(("arguments", "said"), WRONG_USAGE, ids=lambda value: " ".join(value) if value else "nothing")
def test_cli_usage_error_prints_cause_and_exits_2(cilia: Cilia, arguments: tuple[str, ...], said: str) -> None:
    run = cilia(*arguments)
    assert run.code == 2, run
    assert said in run.err
    assert "Traceback" not in run.err
    assert run.out == ""


@pytest.mark.parametrize("verb", ["status", "down"])
def test_unknown_cluster_is_named_in_error(cilia: Cilia, verb: str) -> None:
    run = cilia("cluster", verb, "--name", "nowhere")
    assert run.code == 2
    assert run.err.startswith("cilia: no cluster 'nowhere'; ")
    assert run.out == ""


def test_global_cluster_flag_applies_to_every_command(cilia: Cilia) -> None:
    for command in (("status",), ("node", "list"), ("policy", "list"), ("cluster", "down")):
        run = cilia("--cluster", "nowhere", *command)
        assert run.code == 2
        assert "no cluster 'nowhere'" in run.err, command


def test_refused_nats_connection_exits_3_and_prints_url(cilia: Cilia, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.cli.commands.session.CONNECT_SECONDS", 0.5)
    monkeypatch.setattr("cilia.cli.commands.output.SLOW_SECONDS", 0.1)
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        url = f"nats://127.0.0.1:{held.getsockname()[1]}"
        run = cilia("--nats", url, "node", "list")
    assert run.code == 3
    assert f"no connection to {url}" in run.err
    assert f"connecting to {url}" in run.err, "it takes long, so it says what it waits for"


def test_every_command_has_help_and_every_subcommand_an_example() -> None:
    for parser in every_parser():
        text = parser.format_help()
        assert parser.description, parser.prog
        is_noun = any(isinstance(action, argparse._SubParsersAction) for action in parser._actions)
        assert is_noun or "examples:\n  cilia " in text, parser.prog


def test_cli_help_lists_exit_codes(cilia: Cilia) -> None:
    assert "exit codes: 0 success, 1 failure, 2 invalid usage or input, 3 unavailable" in cilia("-h").out


def test_example_commands_in_cli_help_parse() -> None:
    whole = build_parser()
    for parser in every_parser():
        for line in (parser.epilog or "").splitlines():
            for part in line.strip().partition("   ")[0].partition(" > ")[0].split(" | "):
                if part.startswith("cilia "):
                    whole.parse_args(reorder_arguments(shlex.split(part)[1:]).words)


@pytest.mark.parametrize("page", ["reference/cli.md", "guides/services.md"])
def test_cli_examples_in_docs_parse(page: str) -> None:
    whole = build_parser()
    for line in re.findall(r"^cilia ([^|\n]*)", (schema.PATH.parent / page).read_text(), re.MULTILINE):
        whole.parse_args(reorder_arguments(shlex.split(line)).words)


def test_example_files_mentioned_in_help_exist() -> None:
    root = Path(__file__).parents[4]
    for parser in every_parser():
        for word in (parser.epilog or "").split():
            if word.startswith("examples/"):
                assert list((root / word).glob("*.yaml")), f"{parser.prog}: {word}"


def test_cli_help_imports_no_heavy_libraries() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "cilia.cli.commands.cli", "--help"]
    imported = subprocess.run(command, capture_output=True, text=True, check=True).stderr.split()
    assert not {"asyncio", "msgspec", "nats", "yaml"} & set(imported)


def test_no_subprocess_imports_modules_from_the_current_directory() -> None:
    root = Path(__file__).parents[4]
    sources = (path for folder in ("cilia", "services") for path in (root / folder).rglob("*.py"))
    without_safe_path = re.compile(r'(sys\.executable|"python3?"),\s*"-m"')
    assert [path for path in sources if without_safe_path.search(path.read_text())] == []


def test_cli_exits_quietly_on_broken_pipe() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-X", "importtime", "-m", "cilia.cli.commands.cli", "version", "--client"]
    run = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, text=True, check=False, timeout=60)
    os.close(writer)
    assert run.returncode == 0
    assert [line for line in run.stderr.splitlines() if not line.startswith("import time:")] == []
    for module in ("nats", "cilia.model.policy.language", "laboratory", "opentelemetry"):
        assert f" {module}\n" not in run.stderr, module


@pytest.mark.parametrize(
    ("error", "code", "said"),
    [
        (Failure("the disk is full"), 1, "cilia: the disk is full\n"),
        (Unavailable("etcd", "no answer"), 3, "cilia: etcd is unavailable: no answer\n"),
        (KeyboardInterrupt(), 130, ""),
    ],
    ids=["a failure", "what is unavailable", "^C"],
)
def test_cli_command_exception_maps_to_exit_code(
    cilia: Cilia, monkeypatch: pytest.MonkeyPatch, error: BaseException, code: int, said: str
) -> None:
    def fail(_: argparse.Namespace) -> None:
        raise error

    monkeypatch.setattr("cilia.cli.commands.admin.version.show_versions", fail)
    run = cilia("version")
    assert (run.code, run.out, run.err) == (code, "", said)


def test_unexpected_cli_exception_keeps_traceback(cilia: Cilia, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: argparse.Namespace) -> None:
        raise KeyError("bug")

    monkeypatch.setattr("cilia.cli.commands.admin.version.show_versions", fail)
    with pytest.raises(KeyError):
        cilia("version")


def test_cli_command_handler_may_return_none_or_exit_code(cilia: Cilia, monkeypatch: pytest.MonkeyPatch) -> None:
    for returned, code in ((None, 0), (0, 0), (1, 1), (3, 3)):
        monkeypatch.setattr("cilia.cli.commands.admin.version.show_versions", lambda _, value=returned: value)
        assert cilia("version").code == code


@pytest.mark.parametrize(
    "words",
    [
        ("version",),
        ("--cluster", "x", "version"),
        ("--cluster=x", "version"),
        ("--nats", "nats://n", "--cluster", "x", "version"),
    ],
    ids=" ".join,
)
def test_cli_global_options_are_accepted_before_command(cilia: Cilia, words: tuple[str, ...]) -> None:
    assert cilia(*words, "--client").code == 0


def test_cli_result_goes_to_stdout_and_hint_to_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    inform("beside it")
    print("result")
    printed = capsys.readouterr()
    assert (printed.out, printed.err) == ("result\n", "beside it\n")


def test_every_cli_argument_has_help_text() -> None:
    for parser in every_parser():
        for action in parser._actions:
            if not isinstance(action, argparse._HelpAction | argparse._SubParsersAction):
                assert action.help, f"{parser.prog}: {action.dest}"


def test_cli_help_has_no_unexpanded_placeholders() -> None:
    for parser in every_parser():
        assert "%(" not in parser.format_help(), parser.prog


def test_every_subcommand_with_result_supports_json() -> None:
    without = {
        parser.prog
        for parser in every_parser()
        if not any(isinstance(action, argparse._SubParsersAction) for action in parser._actions)
        and "--output" not in parser._option_string_actions
    }
    assert without == {
        *(f"cilia mesh {verb}" for verb in ("connect", "disconnect", "invite", "rotate")),
        "cilia backup",
        "cilia bgp speaker",
        "cilia cleanup",
        "cilia cluster up",
        "cilia cluster down",
        "cilia cluster logs",
        "cilia cluster restart",
        "cilia completion",
        "cilia demo",
        "cilia docker serve",
        "cilia install",
        "cilia upgrade",
        "cilia uninstall",
        "cilia ui",
        "cilia config set",
        "cilia endpoint delete",
        "cilia endpoint join",
        "cilia migrate node",
        "cilia node delete",
        "cilia node drain",
        "cilia node undrain",
        "cilia recovery skip",
        "cilia pki init",
        "cilia pki issue",
        "cilia pki renew",
        "cilia pki revoke",
        "cilia pki serve",
        "cilia pki rotate",
        "cilia pki authorize",
        "cilia restore",
    }


def test_documented_json_schema_matches_commands() -> None:
    assert json.loads(schema.PATH.read_text()) == schema.build_schema(), "run 'make screens'"


def test_cli_help_fits_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    for parser in every_parser():
        for line in parser.format_help().splitlines():
            assert len(line) <= 80, f"{parser.prog}: {line}"


def test_cli_command_summaries_have_no_trailing_period() -> None:
    for parser in every_parser():
        for action in parser._actions:
            if isinstance(action, argparse._SubParsersAction):
                for choice in action._choices_actions:
                    assert re.fullmatch(r"\S.*[^.]", choice.help or ""), f"{parser.prog} {choice.dest}"


def test_terminal_control_sequences_in_output_are_escaped() -> None:
    """As kubectl let it (CVE-2021-25743)."""
    ours, theirs = os.openpty()
    command = (sys.executable, "-m", "cilia.cli.commands.cli", "restore", "\x1b]0;mine\x07", "--data-dir", "/no/such")
    subprocess.run(command, stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs, check=False)
    os.close(theirs)
    shown = os.read(ours, 4096)
    os.close(ours)
    assert rb"\x1b]0;mine\x07: No such file" in shown
    assert b"\x1b" not in shown


def test_unwritable_file_gives_one_line_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["pki", "init", "--directory", "/dev/null/pki"]) == 1
    assert capsys.readouterr().err.startswith("cilia: /dev/null/pki/authority")


def test_invalid_ip_argument_gives_clear_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["connectivity", "test", "--world", "192.0.2.300"])
    assert "argument --world: '192.0.2.300' is not an IP address" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("cilia version --client >&-", 0),
        ("cilia node list --nats no:url", 3),
        ("""cilia validate -f examples/shop -o 'jsonpath={[?(@.key=~"(")]}'""", 2),
    ],
)
def test_unusual_command_lines_exit_without_traceback(line: str, code: int) -> None:
    ended, shown = run_in_pty(line, 80, shell_environment())
    assert (ended, "Traceback" in shown) == (code, False), shown
