"""Checks an Envoy program by starting it as Envoy's user, and reading its version."""

import asyncio
import errno
import os
import re
import shutil
import stat
import subprocess
import time
from contextlib import suppress
from functools import partial
from typing import Final

ENVOY_USER: Final = 65530
"""The user and group of services/proxy/launcher.py."""
MIN_VERSION: Final = (1, 37)
TIMEOUT_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 30.0
_VERSION_RE: Final = re.compile(r"version: \w*/((\d+)\.(\d+)[\w.-]*)/")


class EnvoyProgram:
    """Remembers its result until the file changes. After a failure, it also tries again later.

    Attributes:
        exists: The last check found a file.
        series: The major and minor version of the last usable program.
    """

    def __init__(self) -> None:
        self.exists = False
        self.series = (0, 0)
        self._file: tuple[object, ...] = ()
        self._problem, self._retry_at = "", 0.0

    async def check(self, name: str) -> str:
        """Return why a program is unusable, or the empty string. ``name`` may be in PATH."""
        is_known = _fingerprint(name) == self._file and (not self.exists or time.monotonic() < self._retry_at)
        return self._problem if is_known else await asyncio.to_thread(self.check_now, name)

    def check_now(self, name: str) -> str:
        """Start a program, and return why it is unusable, or the empty string. It blocks."""
        self._file, path = _fingerprint(name), _find_program(name)
        self.exists = bool(path)
        problem = self._check_version(path) if path else "no such program"
        self._problem = problem and f"proxy.envoy = '{name}': {problem}"
        self._retry_at = time.monotonic() + RETRY_SECONDS if problem else float("inf")
        return self._problem

    def _check_version(self, path: str) -> str:
        try:
            done = _run_version(path)
        except OSError as error:
            advice = "it must be a program that all users may execute"
            return f"user {ENVOY_USER} cannot run it ({error.strerror}); {advice}"
        except subprocess.TimeoutExpired:
            return f"it did not print its version within {TIMEOUT_SECONDS:.0f} s"
        if done.returncode:
            return f"it exited with code {done.returncode} when asked for its version: {done.stderr.strip()[-200:]!r}"
        if not (found := _VERSION_RE.search(done.stdout)):
            return f"it is not Envoy, because --version printed {done.stdout.strip()[:80]!r}"
        if (series := (int(found[2]), int(found[3]))) < MIN_VERSION:
            return f"it is Envoy {found[1]}; install {MIN_VERSION[0]}.{MIN_VERSION[1]} or later"
        self.series = series
        return ""


def _find_program(name: str) -> str:
    return shutil.which(name) or shutil.which(name, os.F_OK) or ""


def _fingerprint(name: str) -> tuple[object, ...]:
    with suppress(OSError):
        file = os.stat(_find_program(name))
        return name, file.st_ino, file.st_size, file.st_mode, file.st_ctime_ns
    return (name,)


def _run_version(path: str) -> subprocess.CompletedProcess[str]:
    program = os.open(path, os.O_PATH)
    run = partial(
        subprocess.run,
        [path, "--version"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        env={"PATH": os.environ.get("PATH", os.defpath)},
        pass_fds=(program,),
        timeout=TIMEOUT_SECONDS,
    )
    run_as_envoy = partial(run, user=ENVOY_USER, group=ENVOY_USER, extra_groups=())
    try:
        return run_as_envoy()
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EINVAL):  # only root may be able to enter its directory
            return run_as_envoy(executable=f"/proc/self/fd/{program}")
        # A confined agent cannot change its user, so the file's mode must tell.
        file = os.stat(path)
        bit = stat.S_IXUSR if file.st_uid == ENVOY_USER else stat.S_IXGRP if file.st_gid == ENVOY_USER else stat.S_IXOTH
        if not file.st_mode & bit:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES)) from None
        return run()
    finally:
        os.close(program)
