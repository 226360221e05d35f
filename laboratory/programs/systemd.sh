#!/bin/sh
# First step of a machine of laboratory/programs/systemd.py, in namespaces of its own: hide this machine's units, install ours, and
# become systemd. PYTHON, SOURCE and PACKAGES say where python, the sources and their dependencies are.
# With INSTALLATION, the machine is bare instead: that directory is /opt/cilia, and /run and bpffs are its own.
set -e
mount -t proc proc /proc
mount --rbind /run /run # systemd would mount an empty one, without network namespaces
hide() {
	for directory; do
		mount -t tmpfs -o mode=755 tmpfs "$directory"
	done
}
[ -z "$INSTALLATION" ] || hide /run
mkdir -p /run/systemd
hide /run/systemd
mkdir /run/systemd/upper /run/systemd/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/systemd/upper,workdir=/run/systemd/work overlay /etc
hide /etc/systemd /usr/lib/systemd/system /usr/lib/systemd/system-generators /opt /var/lib /var/tmp /var/backups
umount -l /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup

mount -o remount,bind,ro /sys # so networkd knows that there is no udev to wait for

mkdir -p /etc/systemd/system/service.d /opt/cilia
for target in sysinit basic shutdown umount final network-online laboratory; do
	printf '[Unit]\nDefaultDependencies=no\n' >/etc/systemd/system/$target.target
done
printf '[Service]\nStandardOutput=append:/run/systemd/output\nStandardError=inherit\n' >/etc/systemd/system/service.d/output.conf
start_systemd() {
	exec env -i container=laboratory /lib/systemd/systemd --system --unit=laboratory.target --log-target=console
}
if [ -n "$INSTALLATION" ]; then
	hide /usr/local/bin
	mount -t bpf bpf /sys/fs/bpf
	mount --bind -o ro "$INSTALLATION" /opt/cilia
	start_systemd
fi

mkdir -p /etc/cilia /etc/systemd/network /etc/systemd/networkd.conf.d /opt/python /opt/source /opt/cilia/bin
mount --bind "$PYTHON" /opt/python
mount --bind "$SOURCE" /opt/source
for kind in service path socket; do
	cp /opt/source/deploy/systemd/*."$kind" /etc/systemd/system
done

# An installation in /opt/cilia that other users than root can read.
install_program() {
	cat >"/opt/cilia/bin/$1" <<-END
		#!/bin/sh
		export PYTHONHOME=/opt/python PYTHONPATH=/opt/source:/opt/source/$PACKAGES PYTHONDONTWRITEBYTECODE=1
		export LD_LIBRARY_PATH=/opt/python/lib
		exec /opt/python/bin/python3 $2 "\$@"
	END
	chmod 755 "/opt/cilia/bin/$1"
}
install_program python
install_program cilia "-m cilia.cli.commands.cli"
install_program cilia-agent "-m services.agent"
install_program cilia-dns "-m services.dns"
install_program cilia-proxy "-m services.proxy"

start_systemd
