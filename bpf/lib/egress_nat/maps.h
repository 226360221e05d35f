/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The maps of an egress gateway. They are pinned while the node serves a group. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/lookup/ipsec.h"
#include "lib/lookup/route.h"
#include "maps/egress_nat.h"

/* Groups by ID. Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 2048);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct egress_nat_group);
} cilia_egress_served SEC(".maps");

/* The addresses of those groups. The value is a group of a floating address, or else 0. Writer: the
 * agent. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct host_address_key);
	__type(value, __u32);
} cilia_egress_exits SEC(".maps");

/* The gateway's packets bypass the host's IPsec, so these must not leave. The value is unused.
 * Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 1 << 20);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct egress_ipsec_key);
	__type(value, __u32);
} cilia_egress_ipsec SEC(".maps");

/* The outbound_ipsec_version() of the policies that cilia_egress_ipsec reflects; 0: the groups are
 * those of an agent that wrote no version. Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} cilia_egress_checked SEC(".maps");

/* Writer: the agent. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct egress_nat_limits);
} cilia_egress_limits SEC(".maps");

/* Mappings by the key of their replies. Only the programs write this map and the following ones.
 *
 * The kernel may reuse a deleted entry while another CPU reads it. At worst one reply then goes to
 * another pod, whose node drops it because it has no such flow. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct nat_key);
	__type(value, struct egress_mapping);
} cilia_egress_ports SEC(".maps");

/* The reply key for each key of a pod's packets. It counts only if its mapping names that pod. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct nat_key);
	__type(value, struct nat_key);
} cilia_egress_clients SEC(".maps");

/* Number of mappings by the pods' node. The key 0 has the total. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 65536);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, __s32);
} cilia_egress_usage SEC(".maps");

/* Port exhaustion, by the reply key without its local port. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1024);
	__type(key, struct nat_key);
	__type(value, struct egress_shortage);
} cilia_egress_shortages SEC(".maps");

struct egress_record {
	struct nat_key reply;
	struct egress_mapping mapping;
};

/* State of the current packet. */
struct egress_nat_context {
	struct packet packet;
	struct route route;
	struct egress_record record;
	struct egress_exit exit;
	__u32 group;
	__u8 is_copy_due;
	__u8 is_full;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct egress_nat_context);
} cilia_egress_context SEC(".maps");

static __always_inline struct egress_nat_context *begin_egress_context(__u32 hook)
{
	__u32 zero = 0;
	struct egress_nat_context *nat = bpf_map_lookup_elem(&cilia_egress_context, &zero);

	if (nat)
		nat->packet = (struct packet){.hook = hook};
	return nat;
}

static __always_inline __u32 egress_now(void)
{
	return bpf_jiffies64() / ticks_per_second;
}

static __always_inline const struct egress_nat_group *served_group(__u32 id)
{
	return bpf_map_lookup_elem(&cilia_egress_served, &id);
}

/* Return true if the host has outbound IPsec policies that the agent has not checked. They may
 * cover any packet. */
static __always_inline bool has_unchecked_ipsec(struct __sk_buff *ctx)
{
	__u32 zero = 0, version = outbound_ipsec_version(ctx);
	const __u32 *checked;

	if (version == NO_OUTBOUND_IPSEC)
		return false;
	checked = bpf_map_lookup_elem(&cilia_egress_checked, &zero);
	return checked && *checked && *checked != version;
}

static __always_inline const struct egress_exit *exit_for(const struct egress_nat_group *group,
							  const struct address *address)
{
	return is_ipv4(address) ? &group->ipv4 : &group->ipv6;
}

static __always_inline __be32 peer_of(const struct egress_nat_group *group, __u32 index)
{
	return ((const __be32 *)group->peers)[index];
}

static __always_inline const struct egress_nat_limits *egress_limits(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&cilia_egress_limits, &zero);
}

static __always_inline struct egress_mapping *lookup_egress_mapping(const struct nat_key *reply)
{
	struct nat_key key = *reply; /* a copy; see lookup_nat() */

	return bpf_map_lookup_elem(&cilia_egress_ports, &key);
}
