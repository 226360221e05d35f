# Overrides compose.yaml for Docker Desktop (docs/getting-started/docker.md).
services:
  # Agents see the network namespaces of new containers by mount propagation, which is off in Docker
  # Desktop's virtual machine. This turns it on until the virtual machine restarts.
  share-mounts:
    image: debian:bookworm-slim
    command: nsenter --target 1 --mount mount --make-rshared /
    privileged: true
    pid: host
    network_mode: none
  # Every container that needs the propagation starts after one of these two.
  pki: &after {depends_on: {share-mounts: {condition: service_completed_successfully}}}
  west-pki: *after
