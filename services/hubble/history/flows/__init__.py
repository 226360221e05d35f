"""Flow archive: keeps flows for longer than the agents' ring buffers do.

These modules use three terms:

- A flow's *place* is its sort key and the cursor of a page: its time in ns, increased slightly if a
  node reports several flows with the same time.
- A *term* is a value that many flows share and that is stored once: a peer or a context.
- A *context* is a flow without its peers, ports, time and counters.
"""
