/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The address pools of pods, which router pods may not use. The ipcache lacks their addresses until
 * a node or a pod has them. An address without a match is refused too, so an empty map is safe.
 *
 * Writer: the agent, from the pools table. Reader: from_pod, when it evaluates a flow from behind a
 * router. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/ipcache.h"

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ipcache_key);
	__type(value, __u32); /* 1: in a pool; 0: outside, or excluded from the pool around it */
} cilia_pod_pools SEC(".maps");
