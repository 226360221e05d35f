/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Per-endpoint quotas ("shares") in the conntrack tables.
 *
 * Each new flow counts against the quota of one local endpoint: the client if it is local,
 * otherwise the server. Inbound and outbound flows have separate quotas, so that outside clients
 * cannot keep an endpoint from opening connections.
 *
 * The number of flows in use is `created` minus `removed`. The programs count `created`. They count
 * `removed` only for the entries that they delete themselves. The agent corrects `removed` at the
 * end of each garbage collection sweep. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

enum flow_share_limit {
	FLOW_SHARE_ENDPOINTS = 4096, /* endpoints use their ID modulo this */
	FLOW_SHARES = 4 * FLOW_SHARE_ENDPOINTS,
};

/* Flow counters of one endpoint, direction and family. The index is ID % FLOW_SHARE_ENDPOINTS * 4 +
 * is_outgoing * 2 + is_ipv6. Both counters wrap. They only grow, except that count_deleted() takes
 * back the count of a flow that was created during the current sweep. */
struct flow_share {
	__u32 created;
	__u32 removed;
};

/* Flow counters and quota settings of the node. In the arrays, [0] is IPv4 and [1] is IPv6. */
struct flow_account {
	__u32 created[2];
	__u32 removed[2];
	__u32 capacity[2]; /* flows that a table holds without evicting any; 0: no quotas */
	__u32 share;       /* fraction of the free capacity that one endpoint may use, in 1/256 */
	__u32 sweep;       /* number of the agent's current sweep */
	__u32 last_swept;  /* time at which the latest sweep ended; see lib/base/clock.h */
	__u32 lease;       /* quotas are enforced for this many ticks after `last_swept` */
	__u32 is_pressed;  /* an endpoint has nearly reached its quota; the agent clears it */
};

_Static_assert(sizeof(struct flow_share) == 8, "flow_share");
_Static_assert(sizeof(struct flow_account) == 44, "flow_account");

/* Writers: the programs and the agent. Lifetime: pinned; outlives the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FLOW_SHARES);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct flow_share);
} cilia_flow_shares SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct flow_account);
} cilia_flow_account SEC(".maps");
