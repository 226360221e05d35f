/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* When remote pods took over their addresses. A node that learns of such a change late has opened
 * flows to the new pod under the old pod's generation. Those flows continue.
 *
 * Writer: the agent, before the ipcache. Readers: the policy stage, if an address of a flow has
 * another generation than the flow. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/endpoint.h"

struct new_owner {
	__u32 owner; /* endpoint generation */
	__u32 since; /* the pod has had the address since this time, or longer; see lib/base/clock.h
		      */
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct endpoint_key);
	__type(value, struct new_owner);
} cilia_new_owners SEC(".maps");
