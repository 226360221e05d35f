/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The prefixes whose traffic must not cross an uplink in clear text. It has whole address pools, so
 * it also covers the pods of nodes that the ipcache does not know yet.
 *
 * Writer: the agent, while encryption is on. Readers: the programs, while it is strict. Lifetime:
 * pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/ipcache.h"

enum encrypted_kind {
	ENCRYPTED_NONE = 0, /* excluded from the pool around it */
	ENCRYPTED_PODS = 1,
	ENCRYPTED_NODE = 2, /* another node's address, with node-to-node encryption */
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ipcache_key);
	__type(value, __u32);
} cilia_encrypted SEC(".maps");
