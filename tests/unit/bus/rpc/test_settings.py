"""Tests viewing a running process's settings without secrets, and changing them at run time."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from cilia.bus.rpc.settings import RUNTIME_SOURCE, LiveGroup, RunningSettings, format_value
from cilia.contracts.messages import Empty
from cilia.contracts.settings import ChangeSettings, Setting, Settings
from cilia.runtime.configuration.config import Secret, Sources, load
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.errors import Refused


class Config(Struct, frozen=True, kw_only=True):
    name: str = "one"
    password: Secret = Secret("")
    rate: int = 5
    limit: int = 10
    urls: tuple[str, ...] = ()
    log: LogConfig = LogConfig()
    sources: Sources = Sources()

    def __post_init__(self) -> None:
        if self.rate > self.limit:
            raise ValueError("rate is above limit")


@pytest.fixture(autouse=True)
def log_level() -> Iterator[None]:
    before = logging.getLogger().level
    yield
    logging.getLogger().setLevel(before)


def running(config: Config, taken: list[Config], error: Exception | None = None) -> RunningSettings[Config]:
    async def take(config: Config) -> None:
        if error:
            raise error
        taken.append(config)

    return RunningSettings("a", config, [LiveGroup(("rate", "limit"), take)], own={"name"})


async def ask(settings: RunningSettings[Config], **changes: str) -> dict[str, Setting]:
    call, request = ("settings-set", ChangeSettings(changes)) if changes else ("settings-get", Empty())
    answer: Any = await settings.calls()[call][1](request)
    assert isinstance(answer, Settings)
    return {each.name: each for each in answer.settings}


async def test_settings_listing_shows_source_of_each_setting_without_secrets() -> None:
    environment = {"CILIA_PASSWORD": "hunter2", "CILIA_URLS": "nats://ann:hunter2@a:4222,nats://b"}
    shown = await ask(running(load(Config, ["--rate", "7"], environment), []))
    assert "hunter2" not in repr(shown)
    assert shown["password"] == Setting("password", "(secret)", "environment CILIA_PASSWORD")
    assert shown["urls"].value == "nats://(secret)@a:4222,nats://b"
    assert shown["rate"] == Setting("rate", "7", "flag --rate", is_live=True)
    assert shown["name"] == Setting("name", "one", is_own=True)
    assert shown["log.level"] == Setting("log.level", "info", is_live=True)
    assert "sources" not in shown


async def test_related_settings_change_atomically_at_runtime() -> None:
    taken: list[Config] = []
    settings = running(Config(), taken)
    shown = await ask(settings, rate="20", limit="30")
    assert shown["rate"] == Setting("rate", "20", RUNTIME_SOURCE, is_live=True)
    assert [(config.rate, config.limit) for config in taken] == [(20, 30)]
    assert (await ask(settings))["limit"].value == "30"
    assert settings.digest == running(Config(rate=20, limit=30), []).digest


@pytest.mark.parametrize(
    ("changes", "field", "reason"),
    [
        (
            {"rate": "7", "name": "two"},
            "name",
            "needs a restart; settings that can change at run time: limit, log.level, rate",
        ),
        ({"rate": "soon"}, "rate", "Expected `int`"),
        ({"rate": "11"}, "config", "rate is above limit"),
        ({"speed": "7"}, "speed", "no such setting"),
    ],
)
async def test_rejected_runtime_settings_change_keeps_old_values(
    changes: dict[str, str], field: str, reason: str
) -> None:
    taken: list[Config] = []
    settings = running(Config(), taken)
    with pytest.raises(Refused, match=reason) as refused:
        await ask(settings, **changes)
    assert refused.value.problem.field == field
    assert not taken
    assert (await ask(settings))["rate"].value == "5"


async def test_setting_keeps_old_value_if_applying_fails() -> None:
    settings = running(Config(), [], OSError("the kernel says no"))
    with pytest.raises(OSError, match="says no"):
        await ask(settings, rate="7")
    assert (await ask(settings))["rate"] == Setting("rate", "5", is_live=True)


async def test_log_level_changes_at_runtime() -> None:
    await ask(running(Config(), []), **{"log.level": "debug"})
    assert logging.getLogger().level == logging.DEBUG


def test_settings_hash_ignores_per_process_settings() -> None:
    one, own, other = (running(config, []).digest for config in (Config(), Config(name="two"), Config(rate=6)))
    assert one == own != other


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, ""), ("", ""), (True, "true"), (0.5, "0.5"), (("a", "b"), "a,b"), (Path("/a"), "/a"), ((), "")],
)
def test_setting_values_are_displayed_in_command_line_flag_syntax(value: object, text: str) -> None:
    assert format_value(value) == text


async def test_settings_listing_hides_token_in_url_query_string() -> None:
    shown = await ask(running(Config(urls=("https://c/v1?token=hunter2&x=1", "nats://b")), []))
    assert shown["urls"].value == "https://c/v1?(secret),nats://b"
