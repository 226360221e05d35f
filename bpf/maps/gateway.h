/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Gateway addresses of the local pods: one address of this node per family; all zero: none.
 *
 * Writer: the agent, once the node has an address block. Readers: the programs, to answer ARP
 * requests and neighbour solicitations, and as the source address of ICMP errors and hairpin flows.
 * Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum gateway_family {
	GATEWAY_IPV4 = 0,
	GATEWAY_IPV6 = 1,
	GATEWAYS = 2,
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, GATEWAYS);
	__type(key, __u32);
	__type(value, struct address);
} cilia_gateways SEC(".maps");
