/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Holds the floating egress addresses that the agent has won (lib/emit/claims.h). */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/claims.h"
#include "maps/host_address.h"

/* Writer: the agent. handle_election() deletes entries. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct host_address_key);
	__type(value, struct l2_claim);
} cilia_egress_claims SEC(".maps");

#define CLAIMS cilia_egress_claims
#include "lib/emit/claims.h"
