#!/bin/bash
# Give the engine the images that Dockerfile and compose.yaml begin with, as a registry would: images.sh ROOM CACHE.
# ROOM is a directory in memory, CACHE the directory that keeps Debian's images for the next run.
set -eu
room=$1 cache=$2

# The containers use this machine's mirror, so apt judges the age of its indexes as this machine does.
mkdir -p "$room/etc/apt/apt.conf.d"
apt-config dump Acquire::Check-Valid-Until >"$room/etc/apt/apt.conf.d/mirror"

for suite in bookworm trixie; do
	debian=$cache/$suite.tar
	if [ ! -e "$debian" ]; then
		# apt keeps as little as in the official image, and pip trusts whom this machine trusts.
		TMPDIR=$room mmdebstrap --variant=minbase --format=tar \
			--customize-hook='printf "Dir::Cache::%s \"\";\n" pkgcache srcpkgcache >"$1/etc/apt/apt.conf.d/slim"' \
			--customize-hook='cp /etc/ssl/certs/ca-certificates.crt "$1/etc/pip-authorities.pem"' \
			--customize-hook='printf "[global]\ncert = /etc/pip-authorities.pem\n" >"$1/etc/pip.conf"' \
			"$suite" "$debian.new" http://deb.debian.org/debian
		mv "$debian.new" "$debian"
	fi
	cp "$debian" "$room/debian.tar"
	tar -rf "$room/debian.tar" -C "$room" ./etc/apt/apt.conf.d/mirror
	docker import --change "ENV NODE_EXTRA_CA_CERTS=/etc/pip-authorities.pem" "$room/debian.tar" "debian:$suite-slim"
	rm "$room/debian.tar"
done

# What a build fetches must be within a container's reach.
for url in http://deb.debian.org/debian/dists/bookworm/InRelease https://pypi.org/simple/msgspec/ \
	https://registry.npmjs.org/d3-zoom; do
	docker run --rm debian:bookworm-slim /usr/lib/apt/apt-helper download-file "$url" /tmp/file \
		-o Acquire::https::CaInfo=/etc/pip-authorities.pem -o Acquire::Retries=3
done

mkdir -p "$room"/busybox/{bin,tmp}
cp "$(command -v busybox)" "$room/busybox/bin/sh"
for name in $(busybox --list); do
	[ "$name" = sh ] || ln -s sh "$room/busybox/bin/$name"
done
tar -C "$room/busybox" -c . | docker import - busybox
