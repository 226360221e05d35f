/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Load balancer state: the session affinity of clients, and the number of flows of each backend.
 *
 * Writers: the programs. The agent recounts the flows. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/service.h"

struct affinity_key {
	__u32 service;
	struct address client;
	__be16 port; /* the frontend's port */
	__u8 protocol;
	__u8 pad;
};

struct affinity {
	struct address address;
	__u32 used; /* time of the client's latest new flow; see lib/base/clock.h */
	__be16 port;
	__u8 pad[2];
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 65536);
	__type(key, struct affinity_key);
	__type(value, struct affinity);
} cilia_affinity SEC(".maps");

/* Number of this node's open flows to each backend of a FRONTEND_LEAST_LOADED service. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct backend);
	__type(value, __u32);
} cilia_loads SEC(".maps");
