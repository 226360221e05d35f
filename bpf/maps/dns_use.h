/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Which cached DNS names have flows, and which server answered for them.
 *
 * No address of a name expires while the name is in use, because an application may turn to any
 * address that it once received. A use begins with a flow. It ends only when the agent's conntrack
 * sweep has found no flow for the grace period, so it does not end while the agent is down.
 *
 * A record has the key and position of its name in cilia_dns_names. It is in a separate map, so
 * that releases without these records can share the caches.
 *
 * Writers: the programs. The agent writes cilia_dns_swept, and deletes the sets of deleted pods.
 * Lifetime: pinned; outlives the agent. Times are seconds of CLOCK_MONOTONIC. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"
#include "maps/dns_cache.h"

/* An observed name has a record for each server, so no server can add to another's answers. All
 * servers share a trusted name's record, whose `port` is 0 unless one of them gave all answers. */
struct dns_server {
	struct address address; /* all zero for a pod whose own identity is known */
	__u32 identity;         /* at the time of the answer */
	__u32 answered;         /* pod with an address but no `owner`: the time, rounded down */
	__u16 owner;            /* pod with an address: its endpoint generation; 0: unknown */
	__be16 port;
	__u8 protocol;
	__u8 is_ipv6;
	__u8 pad[2];
};

struct dns_use {
	__u64 name;  /* `id` of the name; the record is unused if the name has another */
	__u32 since; /* addresses that expired before this time stay expired */
	__u32 until; /* time at which a flow was last seen, plus the grace period */
	struct dns_server server;
};

struct dns_use_set {
	__u8 byte[DNS_WAYS_NAME * sizeof(struct dns_use)];
};

/* Input of the programs that the agent runs with BPF_PROG_TEST_RUN, from one thread. */
struct dns_review {
	__u8 pad[16]; /* the kernel takes these bytes for an Ethernet header */
	struct address pod;
	struct address peer; /* keep_dns_names: an address to which the pod has a flow */
	__u64 name;          /* adopts_dns_name: `id` of an observed name */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_use_set);
} cilia_dns_uses SEC(".maps");

/* Start time of the latest complete sweep. A name is in use if its `until` is later. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} cilia_dns_swept SEC(".maps");
