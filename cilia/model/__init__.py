"""Pure logic: parses objects, and computes policy, Services, gateways and meshes. No I/O."""
