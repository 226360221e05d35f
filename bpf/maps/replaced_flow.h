/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Established DSR connections whose flow a SYN has replaced (lib/nodeport/replaced.h).
 *
 * Writers and readers: the programs at the uplinks. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/nat.h"
#include "maps/service.h"

struct replaced_flow {
	struct backend backend;
	__u32 sequence;     /* sequence number of the established connection's SYN */
	__u32 new_sequence; /* sequence number of the latest other SYN */
};

_Static_assert(sizeof(struct replaced_flow) == 32, "replaced_flow");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct nat_key); /* the flow's outer key */
	__type(value, struct replaced_flow);
} cilia_replaced_flows SEC(".maps");
