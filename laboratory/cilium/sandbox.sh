#!/bin/sh
# Prepares the mounts of a Cilium node, and then keeps its namespaces alive across agent restarts.
#
#   sandbox.sh NODE_DIRECTORY PROGRAMS CGROUP
set -eu
node=$1 programs=$2

if [ "$3" != --unshared ]; then
    echo $$ >"$3/cgroup.procs"
    # As a slave, the node sees the network namespaces of pods that are created later.
    exec unshare --mount --cgroup --ipc --propagation slave sh "$0" "$node" "$programs" --unshared
fi

cd "$node"
mkdir -p netns programs tmp lib cilium/cgroupv2
cp -RL "$programs/bpf" lib/bpf # the agent writes headers into it
mount -n --rbind /run/netns netns
mount -n --bind -o ro "$programs" programs
mount -n --rbind "$node" /run
cd /

umount -n --lazy /sys
mount -n -t sysfs -o ro sysfs /sys
mount -n -t bpf bpf /sys/fs/bpf
mount -n -t cgroup2 cgroup2 /run/cilium/cgroupv2

# The agent tries to set kernel.timer_migration, and the irreversible kernel.unprivileged_bpf_disabled.
mount -n --bind /proc/sys /proc/sys
mount -n --bind /proc/sys/net /proc/sys/net
mount -n -o remount,bind,ro /proc/sys
mount -n -o remount,bind,ro /

touch /run/ready
exec sleep infinity
