/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Addresses that this node's own stack accepts: the addresses of all its devices, and the broadcast
 * addresses of their networks.
 *
 * Writer: the agent, as soon as the kernel adds or removes an address. Readers: every program, on
 * the first packet of a flow. from_uplink and to_overlay also check source addresses of later
 * packets. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

struct host_address_key {
	struct address address;
};

enum host_address_kind {
	HOST_ADDRESS_OWN = 1,
	HOST_ADDRESS_BROADCAST = 2, /* broadcast address of one of the node's networks */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct host_address_key);
	__type(value, __u32); /* enum host_address_kind */
} cilia_host_addresses SEC(".maps");
