"""The CNI plugin, called directly and by real container runtimes."""

from laboratory.faults.firewalls import KUBE_PROXY
from laboratory.pool import Configuration

# The portmap plugin forwards through the host's stack, which Docker's policy would block.
CLUSTER_CONFIG = Configuration(nodes=2, firewall=KUBE_PROXY)
