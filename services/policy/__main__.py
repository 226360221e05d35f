"""Entry point of the policy component, which stores network policies.

It resolves their selectors to identities once for the whole cluster, so agents do not have to.
"""

from ipaddress import ip_network
from typing import NoReturn

from cilia.model.policy.engine.options import Options
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from services.policy import service
from services.policy.changes.reading import PolicyReader
from services.policy.config import Config
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.resolver import EngineResolver


async def run(config: Config) -> None:
    """Run the component until it receives a stop signal."""
    cache = ParseCache()
    barred = frozenset(map(ip_network, config.barred))
    options = Options(
        barred=barred,
        http_normalize_path=config.http_normalize_path,
        probes_pass=config.probes_pass,
        cluster=config.cluster,
        shared_secret_namespaces=frozenset(config.shared_secret_namespaces),
    )
    await service.run(config, EngineResolver(cache, options), PolicyReader(cache, config.host_firewall).read)


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("policy", Config, per_epoch(run))


if __name__ == "__main__":
    main()
