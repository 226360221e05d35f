"""Entry point of the process that keeps the history and the recorded flows on a volume."""

import logging
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.errors import Failure, Unavailable
from cilia.runtime.process.lifecycle import run_service, stop_on_signals, supervise
from cilia.store.kvstore import EtcdConfig, KvstoreError, connect_kvstore
from services.kubernetes.archive.copier import Copier
from services.kubernetes.archive.volume import Volume

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 5.0


class Config(Struct, frozen=True, kw_only=True):
    """Keeps the history and the recorded flows on a volume. The directory ``etcd.tls`` has a
    subdirectory with the credentials of each component that owns those keys.
    """

    cluster: str = "local"
    """Name of the cluster."""
    directory: Path = Path("/history")
    """Directory of the volume."""
    etcd: EtcdConfig = EtcdConfig()
    log: LogConfig = LogConfig()


async def run(config: Config) -> None:
    """Copy until the process receives a stop signal."""
    keys = Keys(config.cluster)
    owned = {Role.POLICY: keys.policy_revisions, Role.LOADBALANCER: keys.service_revisions, Role.RECORDER: keys.flows}
    async with stop_on_signals(SIGTERM, SIGINT) as stop:
        await supervise({role: partial(_copy, config, role, prefix) for role, prefix in owned.items()}, stop=stop)


async def _copy(config: Config, role: Role, prefix: str) -> None:
    path, backoff = config.directory / f"{config.cluster}-{role}.sqlite", Backoff(0.1, RETRY_SECONDS)
    while True:
        try:
            async with connect_kvstore(replace(config.etcd, tls=config.etcd.tls and config.etcd.tls / role)) as etcd:
                etcd.is_relaxed = lambda: True
                with closing(Volume(path)) as volume:
                    await Copier(etcd, Keys(config.cluster), prefix, volume).run()
        except (KvstoreError, Unavailable) as error:
            log.warning("failed to copy %s, will retry: %s", prefix, error)
        except sqlite3.Error as error:
            raise Failure(f"failed to use {path}: {error}; repair the volume, or delete the file") from error
        await backoff.sleep()


if __name__ == "__main__":
    run_service("archive", Config, run)
