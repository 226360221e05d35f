"""The node agent, which connects pods and programs the node's BPF data plane."""

import cilia  # noqa: F401 - installs the hooks for old module paths
