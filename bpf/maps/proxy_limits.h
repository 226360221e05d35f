/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The clients and pods that have used up their share of Envoy (services/proxy/quotas.py). */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

struct proxy_user {
	struct address address;
	__u32 is_server;
	__u32 pad;
};

/* The time in ns until which a user's SYNs to Envoy are dropped.
 *
 * Writer: cilia-proxy. Lifetime: pinned. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 256);
	__type(key, struct proxy_user);
	__type(value, __u64);
} cilia_proxy_limits SEC(".maps");
