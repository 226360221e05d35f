"""Tests how the CLI finds policy files, and that it reports all their errors together."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.unit.cli.commands.fake_cluster import FakeCluster, Run
from tests.unit.cli.commands.samples import TEXT, policy_row

Cilia = Callable[..., Run]
WEB = """\
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web}
spec:
  endpointSelector: {}
  egress:
"""


@pytest.fixture(autouse=True)
def empty_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_policy_directories_are_read_recursively_only_on_request(cilia: Cilia) -> None:
    for path in map(Path, ("b.yaml", "a.yml", "c.json", "d.txt", "more/e.yaml", ".git/f.yaml")):
        path.parent.mkdir(exist_ok=True)
        path.write_text(policy_row(path.stem).document)
    for options, names in (((), "abc"), (("-R",), "abce"), (("-f", "d.txt", "-f", "a.yml"), "abcd")):
        assert [key[-1] for key in cilia("validate", "-f", ".", *options, "-o", "name").out.split()] == [*names]


def test_cli_reports_all_policy_file_errors_with_location_before_connecting(cluster: FakeCluster) -> None:
    Path("a.yaml").write_text(WEB + "  - toEntitys: [world]\n  - toCIDR: [10.0.0.0/33]\n")
    Path("b.yaml").write_text(WEB + "  - toGroups: [{aws: {region: west}}]\n")
    Path("c.yaml").write_text("kind: [\n")
    Path("d.yaml").write_text(TEXT)
    run = cluster.run("policy", "apply", "-f", ".")
    misspelt, wrong, unenforced, broken, closing = run.err.splitlines()
    assert misspelt.startswith("a.yaml:7:5: spec.egress[0].toEntitys: unknown field; did you mean toEntities?")
    assert wrong.startswith("a.yaml:8:14: spec.egress[1].toCIDR[0]: ")
    assert wrong.count("10.0.0.0/33") == 1
    assert unenforced.startswith("b.yaml:7:5: spec.egress[0].toGroups: ")
    assert "--allow-unenforced stores it" in unenforced
    assert "allows no traffic" in unenforced
    assert broken.startswith("c.yaml:2:1: ")
    assert (run.code, closing, cluster.sessions) == (2, "cilia: 4 errors; nothing was changed", 0)


def test_misspelt_policy_kind_fails_even_when_non_policy_manifests_are_skipped(cilia: Cilia) -> None:
    mixed = f"apiVersion: apps/v1\nkind: Deployment\n---\n{TEXT}"
    run = cilia("validate", "-f", "-", text=mixed)
    assert (run.code, run.out) == (0, "valid     CiliumNetworkPolicy/shop/db\n")
    assert "Deployment is not a Cilia object and was skipped" in run.err
    assert cilia("validate", "-f", "-", "--strict", text=mixed).code == 2
    assert cilia("validate", "-f", "-", text=mixed.replace("Deployment", "NetworkPolcy")).code == 2


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("nowhere.yaml", "No such file or directory"),
        ("binary.yaml", "not a text file"),
        ("empty", "no .yaml, .yml, .json file in this directory"),
        ("loop.yaml", "Too many levels of symbolic links"),
        ("/dev/null", "contains no policy"),
    ],
)
def test_unreadable_policy_file_is_named_in_error(cluster: FakeCluster, path: str, reason: str) -> None:
    Path("binary.yaml").write_bytes(b"\xff\xfe\x00")
    Path("empty").mkdir()
    Path("loop.yaml").symlink_to("loop.yaml")
    run = cluster.run("policy", "apply", "-f", path)
    assert (run.code, run.out, cluster.sessions) == (2, "", 0)
    assert f"{path}: {reason}" in run.err
