"""Encryption between nodes, checked with a capture of the underlay and the devices' counters."""

from laboratory.pool import Configuration

CLUSTER_CONFIG = Configuration(external_host=True, agent_settings=(("routes-refresh-seconds", "5"),))
"""The nodes have a default route, so a packet that misses the tunnel shows in the capture. No other
package has this configuration, so none inherits an encrypted cluster.
"""
