/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Socket-level load balancing (sockets.c): the pods that use it, and the backends that have
 * connected sockets.
 *
 * Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/service.h"

struct socket_pod {
	struct address ipv4; /* all zero: none */
	struct address ipv6;
};

/* Pods whose sockets are load-balanced, by network namespace cookie. Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct socket_pod);
} cilia_socket_pods SEC(".maps");

enum socket_constant {
	/* A namespace's bit in cilia_connected is its cookie modulo this prime. */
	SOCKET_NETNS_BITS = 61,
	/* On the node, connect() to port 0 of this address fails with EALREADY. The agent uses that
	 * to check that the programs are attached. */
	SOCKET_PROBE_ADDRESS = 0x7f0c111a,
};

/* For each backend, a bitmap of the network namespaces in which sockets were connected to it. The
 * programs set the bits. When the backend is removed, the agent destroys those sockets and deletes
 * the entry. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 262144);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct backend);
	__type(value, __u64);
} cilia_connected SEC(".maps");
