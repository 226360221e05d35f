"""Kernel of a node in memory, on which the agent's real subsystems run unchanged.

=============  ==================================================================================
maps           maps, arrays and the ring of events, by the layouts of the data plane
devices        links, routes and addresses; the worker that runs on them what blocks elsewhere
node           the kernel as the agent opens it; it outlives the agent
=============  ==================================================================================
"""
