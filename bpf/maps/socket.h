/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Sockets that are balanced (sockets.c): whose they are, and which backends have some.
 *
 * Lifetime: pinned; outlives the agent.
 */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/service.h"

struct socket_pod {
	struct address ipv4; /* all zero: none */
	struct address ipv6;
};

/* Pods whose sockets are balanced, by the cookie of their network namespace. Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct socket_pod);
} cilia_socket_pods SEC(".maps");

enum socket_constant {
	SOCKET_NETNS_BITS = 61,            /* a namespace's bit is its cookie modulo this prime */
	SOCKET_PROBE_ADDRESS = 0x7f0c111a, /* connect() to its port 0 fails with EALREADY */
};

/* Network namespaces in which sockets were connected to a backend, a bit for each. The programs set
 * bits; the agent, when the backend has gone, destroys those sockets and removes the entry. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 262144);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct backend);
	__type(value, __u64);
} cilia_connected SEC(".maps");
