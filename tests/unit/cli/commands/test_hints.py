"""Every command, page and log that a message points to exists."""

import argparse
import ast
import re
import shlex
from functools import cache
from itertools import takewhile

import pytest
import yaml

from cilia.cli.commands.cli import build_parser
from cilia.cli.commands.grammar import reorder_arguments
from cilia.cli.commands.local.cluster import choose_processes
from cilia.cli.commands.status import logs
from cilia.cli.localcluster import discovery
from cilia.cli.localcluster.state import ClusterState, StartedProcess, UnderlayNode
from cilia.contracts.principals import SERVICES
from cilia.runtime.errors import BadInput
from tests.unit.cli.commands.samples import NODE1, status
from tests.unit.cli.commands.test_status import well
from tools.tree import ROOT

__all__ = ["well"]
PROCESSES = [
    *(logs.Process(name, "node1") for name in logs.MENTIONS),
    *map(logs.Process, (*logs.SERVERS.values(), *SERVICES, "hubble", "mesh")),
]
each_process = pytest.mark.parametrize("process", PROCESSES, ids=lambda each: each.name)


def texts_in(node):
    """Yield the strings that are not docstrings, with X for each formatted value."""
    match node:
        case ast.JoinedStr(values=parts):
            yield "".join(each.value if isinstance(each, ast.Constant) else "X" for each in parts)
        case ast.Constant(value=str(text)):
            yield text
        case ast.Expr(value=ast.Constant()):
            pass
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts_in(child)


@cache
def messages():
    sources = (path.read_text() for top in ("cilia", "services") for path in (ROOT / top).rglob("*.py"))
    hinting = (source for source in sources if re.search(r"('|: )cilia |docs/|the log|'s log", source))
    return "\n".join(text for source in hinting for text in texts_in(ast.parse(source)))


def is_command(parser, line):
    """Check the subcommands and the options. A hint may leave out arguments."""
    words = reorder_arguments(re.sub(r"--cluster \S+", "", line).split()).words
    for word in takewhile(lambda word: not word.startswith("-"), words):
        groups = [each for each in parser._actions if isinstance(each, argparse._SubParsersAction)]
        if groups and word not in groups[0].choices:
            return word.isupper()
        parser = groups[0].choices[word] if groups else parser
    return all(word in parser._option_string_actions for word in words if re.fullmatch("--?[a-z-]+", word))


def test_every_command_that_a_message_suggests_exists():
    parser, lines = build_parser(), set(re.findall(r"(?:'|: )cilia ([^'\n;,|)]+)", messages()))
    assert len(lines) > 50
    assert not any(is_command(parser, wrong) for wrong in ("cluster journal", "status --deep"))
    assert [line for line in lines if not is_command(parser, line)] == []


def test_every_page_that_a_message_names_exists():
    pages = set(re.findall(r"docs/[\w/-]+\.md", messages()))
    assert pages
    assert [page for page in pages if not (ROOT / page).exists()] == []


def test_status_has_a_command_for_every_log_that_a_message_names():
    hints = set(re.findall(r"(?:see|check|and) (the log\b(?: of [\w-]+)?|the [\w ]+'s log)", messages()))
    assert len(hints) > 2
    assert [hint for hint in hints if not re.search("|".join(logs.MENTIONS.values()), hint)] == []


@pytest.fixture
def local(tmp_path, monkeypatch):
    monkeypatch.setattr(discovery, "STATE_DIRECTORY", tmp_path)
    names = ("etcd", "nats", "agent/node1", *(f"service/{each}-1" for each in (*SERVICES, "hubble", "mesh")))
    started = dict.fromkeys(names, StartedProcess((), "", 0, 0))
    state = ClusterState("one", "", "", "", (UnderlayNode(NODE1, "", ""),), processes=started)
    (state.layout.directory / "logs").mkdir(parents=True)
    state.save()
    for name in (*names, "bgp/node1"):
        writers = ("agent", "proxy", "dns") if name == "agent/node1" else (name,)
        state.layout.log(name).write_text("".join(f"00:00Z info {each} main: started\n" for each in writers))
    return state


@each_process
def test_log_command_for_a_local_cluster_prints_that_log(local, process, capsys):
    arguments = build_parser(["cluster"]).parse_args(shlex.split(logs.in_local_cluster(local, process))[1:])
    arguments.run(arguments)
    assert process.name in capsys.readouterr().out.splitlines()[0]


def test_helpers_are_selected_by_their_program_and_not_by_their_node():
    known = ("agent/node1", "proxy/node1", "dns/node1")
    assert choose_processes(known, ["node1"]) == ["agent/node1"]
    assert choose_processes(known, ["cilia-proxy", "cilia-dns/node1"]) == ["proxy/node1", "dns/node1"]
    with pytest.raises(BadInput, match="cilia bgp speaker"):
        choose_processes(known, ["bird"])


def test_log_commands_for_compose_name_its_services():
    services = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
    commands = [logs.in_compose("", each) for each in PROCESSES]
    commands += [logs.in_compose("west-", logs.Process("agent", "west-node"))]
    assert {each.split()[-1] for each in commands} <= services.keys()


@each_process
def test_log_command_for_systemd_names_shipped_units(process):
    units = re.findall(r"-u ([\w-]+@?)", logs.in_systemd(process))
    assert units
    assert all((ROOT / f"deploy/systemd/{unit}.service").exists() for unit in units)


@pytest.mark.parametrize("name", logs.MENTIONS)
def test_log_command_for_kubernetes_names_pods_and_a_container_of_the_chart(name):
    chart = "".join(path.read_text() for path in (ROOT / "deploy/helm/cilia/templates").iterdir())
    command = logs.in_kubernetes("kubectl", logs.Process(name, "node1"))
    container, pods = re.search(r"-c (\S+).* in \((.+?)\)", command).groups()
    assert re.search(rf'- name: {container}\n.*"cilia.image"', chart)
    assert all(f'"cilia.podMetadata" (list . "{pod}"' in chart for pod in pods.split(","))


@pytest.mark.parametrize(
    ("url", "command"),
    [("nats://nats:4222", "docker compose logs proxy1"), ("nats://a", "journalctl -u cilia-proxy  # on node1")],
)
def test_status_prints_the_log_command_of_the_installation(well, url, command):
    well.monkeypatch.setenv("CILIA_NATS_URLS", url)
    well.monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    well.answers["node.node1.status"] = status(NODE1, warnings=("check the log of cilia-proxy",))
    assert f"to read the logs:\n  {command}\n" in well.run("status").out
