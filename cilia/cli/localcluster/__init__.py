"""A real cluster on one machine, for ``cilia cluster`` and ``cilia demo``.

etcd, NATS and the control plane share one network namespace, the *hub*. Each node has its own::

    cilia-<name>.hub                     cilia-<name>.<node>            cilia-<name>.<node>
      etcd, nats-server, components        agent, pods' veth pairs        agent, pods' veth pairs
      br0 172.31.0.1 ---------------------- eth0 172.31.0.11 ------------- eth0 172.31.0.12

The machine's own network is not changed. Every part is named after the cluster, recorded in
/run/cilia/<name>, and removed with it. Several clusters can share the underlay and form a mesh.
"""
