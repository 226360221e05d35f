/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The host's flows, and the state of the packet that host.c is processing.
 *
 * An entry records which end opened a flow. It has no TCP state, because every SYN is evaluated as
 * a new flow. The tables are LRU maps that only the programs write, so they need no agent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/policy/decision.h"
#include "lib/policy/host.h"
#include "lib/scratch/dns.h"

#define HOST_IDLE_SECONDS 180 /* lifetime of an idle flow other than TCP */

enum host_flow_kind {
	HOST_FLOW_PLAIN,
	HOST_FLOW_DNS,       /* UDP messages are inspected, and TCP goes to the DNS proxy */
	HOST_FLOW_UPSTREAM,  /* the DNS proxy opened it */
	HOST_FLOW_FORWARDED, /* netfilter masquerades it, so no policy applies */
};

struct host_flow {
	struct flow_name name;
	/* The verdict is valid while this is the change counter XOR the hash of the key. The hash
	 * detects an entry that the kernel has reused while it was read. */
	__u32 stamp;
	__u32 until;   /* the verdict is also valid only before this time */
	__u32 seen;    /* time of the latest evaluation */
	__u32 traced;  /* time of the latest event */
	__u32 ifindex; /* device on which the peer's address was checked */
	__u32 claimed; /* identity in the tunnel key of an inbound flow; 0: none */
	__u16 slot;
	__be16 port;    /* the local port for policy; netfilter may have translated the key's */
	__u8 direction; /* enum policy_direction */
	__u8 kind;      /* enum host_flow_kind */
	__u8 reason;    /* enum drop_reason; 0: allowed */
	__u8 audited;
};

#define HOST_FLOW_TABLE(name, entries)                                                             \
	struct {                                                                                   \
		__uint(type, BPF_MAP_TYPE_LRU_HASH);                                               \
		__uint(max_entries, entries);                                                      \
		__type(key, struct nat_key);                                                       \
		__type(value, struct host_flow);                                                   \
	} name SEC(".maps")

/* An inbound or forwarded flow starts in cilia_host_young, and moves to cilia_host_inbound if it
 * continues. A flood of first packets therefore evicts no established flow. */
HOST_FLOW_TABLE(cilia_host_young, 32768);
HOST_FLOW_TABLE(cilia_host_inbound, 65536);
HOST_FLOW_TABLE(cilia_host_outbound, 65536);

enum host_table { HOST_TABLE_NONE, HOST_TABLE_YOUNG, HOST_TABLE_INBOUND, HOST_TABLE_OUTBOUND };

struct host_context {
	/* Reset for each packet. */
	struct packet packet;
	struct host_flow flow;
	__u8 is_leaving;
	__u8 table;        /* enum host_table that has an entry for `key` */
	__u8 is_known;     /* `flow` is that entry */
	__u8 is_midway;    /* the flow is older than this packet, but had no entry */
	__u8 is_transient; /* the packet must leave no state */
	__u8 is_forged;    /* the source address cannot arrive on this device */
	__u8 is_foreign;   /* see lib/host/foreign.h */
	__u8 pad;

	struct nat_key key;
	struct nat_key other; /* working memory: a variant of `key` */
	struct packet quoted; /* the packet in an ICMP error */
	__u32 link_bytes;     /* offset of the IP header */
	__u32 end;            /* offset of the end of the IP packet */
	__u32 counter;        /* cilia_change, read before all other state */
	__u32 now;
	struct host_decision decision;
	struct event_info info;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, DNS_USERS); /* by enum dns_user */
	__type(key, __u32);
	__type(value, struct host_context);
} cilia_host_scratch SEC(".maps");

static __always_inline struct host_context *host_context(__u32 user)
{
	return bpf_map_lookup_elem(&cilia_host_scratch, &user);
}

static __always_inline struct host_context *begin_host_context(__u32 user)
{
	struct host_context *host = host_context(user);

	if (!host)
		return NULL;
	__builtin_memset(host, 0, __builtin_offsetof(struct host_context, key));
	host->now = coarse_now();
	return host;
}

static __always_inline __u32 hash_host_key(const struct nat_key *key)
{
	const __u64 *word = (const __u64 *)key;

	return mix_hash(mix_hash(word[0] + 3 * word[2], word[1] + 3 * word[3]), word[4]);
}

/* Return true if `until` has not come. It is never more than a second ahead. */
static __always_inline bool is_before(__u32 now, __u32 until)
{
	return until - now - 1 < ticks_per_second;
}

/* Return true if an entry is younger than `seconds`. Another CPU may have stored a later time. */
static __always_inline bool is_seen_within(const struct host_flow *flow, __u32 seconds)
{
	return coarse_now() + ticks_per_second - flow->seen < (seconds + 1) * ticks_per_second;
}

/* Copy the entry of `host->key` to `host->flow`; returns false if there is none. */
__noinline bool load_host_flow(struct host_context *host)
{
	const struct host_flow *flow;
	struct nat_key key;

	if (!host)
		return false;
	key = host->key; /* Linux 6.1 accepts no argument's memory as a map's key or value */
	if ((flow = bpf_map_lookup_elem(&cilia_host_outbound, &key)))
		host->table = HOST_TABLE_OUTBOUND;
	else if ((flow = bpf_map_lookup_elem(&cilia_host_inbound, &key)))
		host->table = HOST_TABLE_INBOUND;
	else if ((flow = bpf_map_lookup_elem(&cilia_host_young, &key)))
		host->table = HOST_TABLE_YOUNG;
	else
		return false;
	/* Another CPU may have stored a later time than `now`. */
	if (host->key.protocol != IPPROTO_TCP &&
	    host->now + ticks_per_second - flow->seen > HOST_IDLE_SECONDS * ticks_per_second)
		return false;
	host->flow = *flow;
	host->is_known = true;
	return true;
}

/* Treat the packet as the first of a flow that its source opens. */
static __always_inline void begin_host_flow(struct host_context *host, __u32 kind)
{
	host->is_known = false;
	host->flow = (struct host_flow){
	    .port = host->key.local_port, .direction = host->is_leaving, .kind = kind};
}

/* Store `host->flow`. A failure is ignored, because the next packet is then evaluated again. */
__noinline int store_host_flow(struct host_context *host)
{
	struct host_flow flow;
	struct nat_key key;
	__u32 previous;

	if (!host)
		return 0;
	previous = host->table;
	host->flow.seen = host->now;
	key = host->key;
	flow = host->flow;
	if (host->flow.direction == POLICY_EGRESS && host->flow.kind != HOST_FLOW_FORWARDED) {
		bpf_map_update_elem(&cilia_host_outbound, &key, &flow, BPF_ANY);
		host->table = HOST_TABLE_OUTBOUND;
	} else if (host->is_known) {
		bpf_map_update_elem(&cilia_host_inbound, &key, &flow, BPF_ANY);
		host->table = HOST_TABLE_INBOUND;
	} else {
		bpf_map_update_elem(&cilia_host_young, &key, &flow, BPF_ANY);
		host->table = HOST_TABLE_YOUNG;
	}
	if (previous == host->table)
		return 0;
	if (previous == HOST_TABLE_OUTBOUND)
		bpf_map_delete_elem(&cilia_host_outbound, &key);
	else if (previous == HOST_TABLE_INBOUND)
		bpf_map_delete_elem(&cilia_host_inbound, &key);
	else if (previous == HOST_TABLE_YOUNG)
		bpf_map_delete_elem(&cilia_host_young, &key);
	return 0;
}
