"""Measures a gateway with thousands of routes, each with its own host and Service."""

import asyncio
import time
from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from bench.gateway import peers
from bench.gateway.objects import site
from bench.gateway.scene import Scene
from bench.gateway.user import User
from bench.http.scene import serving
from bench.report import Figure, summarize
from cilia.cli.localcluster.procfs import resident_bytes
from laboratory.rounds import ratios

EXISTING_ROUTES: Final = 3000
MEMORY_ROUTES: Final = 5000
ROUTES_AT_ONCE: Final = 250
ROUNDS: Final = 21
QUICK_ROUNDS: Final = 5
PAUSE_SECONDS: Final = 1.0
"""Time for a proxy to finish the work that follows a change."""


def measure_new_route(scene: Scene) -> Iterator[Figure]:
    """Yield the time from the submission of a route and its Service to the first response 200."""
    count = scene.scaled(EXISTING_ROUTES)
    scene.run(partial(_grow, scene, count))
    routes = {"cilia": scene.routes, "traefik": list(scene.routes)}
    subjects = {proxy: partial(scene.run, partial(_add_route, scene, proxy, names)) for proxy, names in routes.items()}
    for warm_up in subjects.values():  # this also gives Traefik the existing routes
        warm_up()
    times = scene.rounds.take("new route", subjects, QUICK_ROUNDS if scene.is_quick else ROUNDS)
    yield from (summarize(f"gateway.new_route.{proxy}.ms", "ms", samples) for proxy, samples in times.items())
    ratio = summarize("gateway.new_route.traefik.ratio", "ratio", ratios(times["cilia"], times["traefik"]))
    yield replace(ratio, note=f"among {count:,} routes")


def measure_memory(scene: Scene) -> Iterator[Figure]:
    """Yield the resident memory with all routes loaded, and after each has served a request."""
    count, replica = scene.scaled(MEMORY_ROUTES), scene.replica
    scene.run(partial(_grow, scene, count))
    with serving(scene.pod("empty"), peers.envoy_command(peers.empty_envoy(), replica.workers)) as pid:
        time.sleep(PAUSE_SECONDS)
        empty, loaded, supervisor = (resident_bytes(each) / 1e6 for each in (pid, replica.envoy, replica.supervisor))
    yield summarize("gateway.rss_empty.mb", "MB", [empty])
    yield summarize(f"gateway.rss_{count}.mb", "MB", [loaded])
    yield summarize(f"gateway.rss_{count}.ratio", "ratio", [loaded / empty])
    yield summarize(f"gateway.rss_{count}.supervisor.mb", "MB", [supervisor])
    scene.run(partial(_request_all, scene))
    used = resident_bytes(replica.envoy) / 1e6
    yield summarize(f"gateway.rss_{count}.used.mb", "MB", [used])
    yield summarize(f"gateway.rss_{count}.used.ratio", "ratio", [used / empty])


async def _grow(scene: Scene, count: int, user: User) -> None:
    while names := [f"site-{number}" for number in range(len(scene.routes), count)[:ROUTES_AT_ONCE]]:
        await user.apply(*(each for name in names for each in site(name)))
        scene.routes += names
    await user.await_status("cilia", scene.routes[-1])


async def _add_route(scene: Scene, proxy: str, names: list[str], user: User) -> float:
    names.append(name := f"site-{len(names)}")
    if proxy == "cilia":
        submit = partial(user.apply, *site(name))
    else:
        submit = partial(user.configure_traefik, peers.traefik_routes(names, scene.web.ipv4))
    await asyncio.sleep(PAUSE_SECONDS)
    await user.await_status(proxy, name, 404)
    started = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        group.create_task(submit())  # the route may answer before the submission is confirmed
        errors = await user.await_status(proxy, name)
        seconds = time.perf_counter() - started
    if errors:
        raise RuntimeError(f"a new route of {proxy} first answered with {errors}")
    return seconds * 1e3


async def _request_all(scene: Scene, user: User) -> None:
    for name in scene.routes:
        if (status := await user.status("cilia", name)) != 200:
            raise RuntimeError(f"the route {name} answered with {status}")
