/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The addresses for which this node answers ARP and NDP (lib/emit/claims.h). */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/host_address.h"

/* The uplink on which this node has won an address. */
struct l2_claim {
	__u32 ifindex;
	__u8 mac[6];
	__u8 pad[2];
};

_Static_assert(sizeof(struct l2_claim) == 12, "l2_claim");

/* Addresses of Services. Writer: the agent. handle_election() deletes entries. Lifetime: pinned;
 * outlives the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct host_address_key);
	__type(value, struct l2_claim);
} cilia_l2_claims SEC(".maps");
