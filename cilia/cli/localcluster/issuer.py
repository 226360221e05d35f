"""The program that renews a local cluster's certificates. Its arguments: cluster and address."""

import asyncio
import sys

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.state import load_state
from cilia.runtime.diagnostics.logs import LogConfig, open_logs
from cilia.runtime.pki.directory import PkiDirectory
from cilia.runtime.pki.issuer import run_issuer


def main() -> None:
    """Run the issuer until it receives a stop signal."""
    cluster, listen = sys.argv[1:]
    open_logs(LogConfig(), "issuer")
    directory = PkiDirectory(Layout(cluster).credentials, cluster)
    asyncio.run(run_issuer(directory, listen, lambda: processes.reload(load_state(cluster).processes["nats"])))


if __name__ == "__main__":
    main()
