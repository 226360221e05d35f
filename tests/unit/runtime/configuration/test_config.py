"""Settings from file, environment and flags."""

from pathlib import Path

import pytest
from msgspec import Struct

from cilia.runtime.configuration.config import Sources, load, with_changes
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import EtcdConfig


class Bus(Struct, frozen=True, kw_only=True):
    urls: tuple[str, ...] = ("nats://a",)
    connect_seconds: float = 1.0


class Config(Struct, frozen=True, kw_only=True):
    node: str
    bus: Bus = Bus()
    verbose: bool = False

    def __post_init__(self) -> None:
        if self.node == "bad.name":
            raise ValueError("a node's name has no dots")


def test_flags_override_environment_which_overrides_file(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text('node = "file"\n[bus]\nurls = ["nats://file"]\nconnect_seconds = 3\n')
    environment = {"CILIA_CONFIG": str(file), "CILIA_BUS_URLS": "nats://x, nats://y", "CILIA_VERBOSE": "true"}
    config = load(Config, ["--node", "flag"], environment)
    assert config == Config(node="flag", bus=Bus(urls=("nats://x", "nats://y"), connect_seconds=3.0), verbose=True)


@pytest.mark.parametrize(
    ("argv", "environment", "text"),
    [
        ([], {}, "setting 'node' = None (not set): required"),
        (["--node", "a", "--bus-connect-seconds", "soon"], {}, "'bus.connect_seconds' = 'soon' (flag --bus-connect"),
        (["--node", "a"], {"CILIA_VERBOSE": "maybe"}, "(environment CILIA_VERBOSE)"),
        (["--nodes", "a"], {}, "unrecognized arguments"),
        (["--node", "bad.name"], {}, "a node's name has no dots"),
        (["--config", "/nowhere"], {}, "No such file"),
    ],
)
def test_invalid_setting_error_names_setting_value_and_source(
    argv: list[str], environment: dict[str, str], text: str
) -> None:
    with pytest.raises(BadConfig) as error:
        load(Config, argv, environment)
    assert text in str(error.value)


def test_unknown_setting_in_config_file_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text('node = "a"\n[bus]\nurl = "nats://typo"\n')
    with pytest.raises(BadConfig, match=r"'bus\.url' = 'nats://typo'.*no such setting"):
        load(Config, ["--config", str(file)], {})


class Deep(Struct, frozen=True, kw_only=True):
    names: tuple[str, ...] = ()
    limits: frozenset[int] = frozenset()
    file: Path | None = None
    bus: Bus = Bus()


@pytest.mark.parametrize(
    ("text", "names"), [("", ()), ("a", ("a",)), ("a, b ,c", ("a", "b", "c")), (",a,,b,", ("a", "b"))]
)
def test_list_settings_are_comma_separated(text: str, names: tuple[str, ...]) -> None:
    assert load(Deep, ["--names", text], {}).names == names
    assert load(Deep, [], {"CILIA_NAMES": text}).names == names


def test_setting_values_are_converted_to_declared_field_type() -> None:
    config = load(Deep, ["--limits", "3,1", "--file", "/a/b", "--bus-connect-seconds", "2"], {})
    assert config == Deep(limits=frozenset({1, 3}), file=Path("/a/b"), bus=Bus(connect_seconds=2.0))


def test_config_file_flag_overrides_environment_variable(tmp_path: Path) -> None:
    for name in ("flag", "environment"):
        (tmp_path / name).write_text(f'names = ["{name}"]\n')
    environment = {"CILIA_CONFIG": str(tmp_path / "environment")}
    assert load(Deep, [], environment).names == ("environment",)
    assert load(Deep, ["--config", str(tmp_path / "flag")], environment).names == ("flag",)


def test_invalid_toml_file_is_named_in_error(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text("names = [")
    with pytest.raises(BadConfig, match=rf"'config' = '{file}' \(file\)"):
        load(Deep, ["--config", str(file)], {})


def test_scalar_in_place_of_config_section_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text("bus = 7\n")
    with pytest.raises(BadConfig, match=r"'bus' = 7 .*no such setting"):
        load(Deep, ["--config", str(file)], {})


def test_help_shows_flag_environment_variable_and_default_of_setting(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        load(Config, ["--help"], {}, program="cilia-test")
    assert exit_.value.code == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "--bus-connect-seconds SECONDS (CILIA_BUS_CONNECT_SECONDS; default: 1.0)" in text
    assert "--node TEXT (CILIA_NODE; required)" in text


def test_path_setting_works_from_file_environment_and_flag(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text('tls = "/file"\n')
    given = ["--config", str(file)]
    assert load(EtcdConfig, given, {}).tls == Path("/file")
    assert load(EtcdConfig, given, {"CILIA_TLS": "/environment"}).tls == Path("/environment")
    assert load(EtcdConfig, [*given, "--tls", "/flag"], {"CILIA_TLS": "/environment"}).tls == Path("/flag")
    file.write_text("tls = 7\n")
    with pytest.raises(BadConfig, match=r"'tls' = 7 \(file "):
        load(EtcdConfig, given, {})


class Known(Struct, frozen=True, kw_only=True):
    node: str
    bus: Bus = Bus()
    sources: Sources = Sources()

    def __post_init__(self) -> None:
        if self.node == "bad.name":
            raise ValueError("a node's name has no dots")


def test_config_records_source_of_each_setting(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text('node = "file"\n[bus]\nconnect_seconds = 3\n')
    config = load(Known, ["--node", "flag"], {"CILIA_CONFIG": str(file), "CILIA_BUS_URLS": "nats://x"})
    assert config.sources.by_setting == {
        "node": "flag --node",
        "bus.connect_seconds": f"file {file}",
        "bus.urls": "environment CILIA_BUS_URLS",
    }
    with pytest.raises(BadConfig, match="unrecognized arguments"):
        load(Known, ["--node", "a", "--sources", "b"], {})


def test_secret_of_wrong_type_is_not_shown_in_error(tmp_path: Path) -> None:
    file = tmp_path / "cilia.toml"
    file.write_text("password = 1234\n")
    with pytest.raises(BadConfig, match=r"'password' = '\(secret\)'") as refused:
        load(EtcdConfig, ["--config", str(file)], {})
    assert "1234" not in str(refused.value)


def test_runtime_setting_change_keeps_other_settings() -> None:
    config = load(Known, ["--node", "a", "--bus-urls", "nats://x"], {})
    changed = with_changes(config, {"bus.connect_seconds": "7"}, "somebody")
    assert changed.bus == Bus(urls=("nats://x",), connect_seconds=7.0)
    assert changed.sources.by_setting == {**config.sources.by_setting, "bus.connect_seconds": "somebody"}
    for name, value, reason in (
        ("bus.connect_seconds", "soon", "Expected `float`"),
        ("bus.urk", "1", "no such setting"),
        ("bus", "1", "no such setting"),
        ("sources", "1", "no such setting"),
        ("node", "bad.name", "a node's name has no dots"),
    ):
        with pytest.raises(BadConfig, match=reason):
            with_changes(config, {name: value}, "somebody")
