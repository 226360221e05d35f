#!/bin/bash
# First process of a node: node.sh NAME DISK KUBELET...; the caller has made namespaces for it.
# DISK is the directory for files that survive a reboot. The node's mounts are private.
set -eu
name=$1 disk=$2
shift 2
hostname "$name"

umount -l /sys
mount -t sysfs sysfs /sys
mount -t bpf bpf /sys/fs/bpf
mount -t cgroup2 cgroup2 /sys/fs/cgroup # alone, as on current distributions; its root is the node's cgroup

for directory in /opt /var/lib /var/log /etc /cni /work; do
	mkdir -p "$disk$directory"
done
mount -t overlay -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work" overlay /etc
for directory in /opt /var/lib /var/log; do
	mount --bind "$disk$directory" $directory
done
mkdir -p /etc/cni
mount --bind "$disk/cni" /etc/cni # without the networks of this machine
mount -t tmpfs tmpfs /run
mkdir -p /opt/cni/bin
cp /usr/lib/cni/loopback /opt/cni/bin

# kubelet or Cilium would set these for the whole machine.
for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}} \
	kernel/{unprivileged_bpf_disabled,timer_migration}; do
	[ -e "/proc/sys/$setting" ] || continue
	cat "/proc/sys/$setting" >"/run/${setting##*/}"
	mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
done
mount --make-rshared /

# The machine's controllers belong to cgroup v1, so runc must not be asked for resource limits.
mkdir /run/bin
cat >/run/bin/runc <<END
#!/bin/sh
for word; do
	[ "\$before" = --bundle ] && sed -Ei 's/"(cpu|memory|unified|hugepageLimits)":/"ignored-\\1":/g' "\$word/config.json"
	before=\$word
done
exec $(command -v runc) "\$@"
END
chmod +x /run/bin/runc
PATH=/run/bin:$PATH

keep() {
	while :; do
		"$@" >>"/var/log/${1##*/}.log" 2>&1 &
		echo $! >"/run/${1##*/}.pid"
		wait $! || sleep 1
	done
}
keep containerd &
until ctr version >/dev/null 2>&1; do sleep 0.1; done
keep "$@" &
touch /run/booted
wait
