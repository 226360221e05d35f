/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The life of a gateway's mappings: storage, quota, TCP state and expiry. */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/egress_nat/maps.h"
#include "lib/nat/mapping.h"
#include "lib/parse/l4.h"

#define COPY_SECONDS        10 /* interval of the copies of an active flow */
#define RESERVATION_SECONDS 3600
#define RESET_WINDOW_BYTES  (1 << 24)
#define BOTH_FINS           (EGRESS_NAT_STATE_POD_FIN | EGRESS_NAT_STATE_SERVER_FIN)

static __always_inline __s32 usage_of(__be32 node)
{
	const __s32 *usage = bpf_map_lookup_elem(&cilia_egress_usage, &node);

	return usage ? *usage : 0;
}

__noinline int add_usage(__be32 node, __s32 change)
{
	__s32 zero = 0, *usage = bpf_map_lookup_elem(&cilia_egress_usage, &node);

	if (!usage) {
		bpf_map_update_elem(&cilia_egress_usage, &node, &zero, BPF_NOEXIST);
		usage = bpf_map_lookup_elem(&cilia_egress_usage, &node);
	}
	if (usage)
		__sync_fetch_and_add(usage, change);
	return 0;
}

/* Return 0 if a node may have one more mapping, or else a verdict. It may have four times as many
 * as are free, so one node leaves a fifth of the map to the others. */
__noinline int check_node_share(__be32 node)
{
	const struct egress_nat_limits *limits = egress_limits();
	__s64 free = limits ? (__s64)limits->mappings - usage_of(0) : 0;

	if (free <= 0)
		return -DROP_NAT_NO_ROOM;
	return usage_of(node) < 4 * free ? 0 : -DROP_NAT_QUOTA;
}

/* Keep masquerading and NodePorts from taking a port; returns 0 or a negative errno.
 *
 * The entry is like that of the node's own ping, but its time is in the future. It therefore
 * expires unless sweeps renew it, and yield_to_node() reveals a packet of the node by changing the
 * time. */
__noinline int reserve_port(const struct nat_key *reply, __u32 flags)
{
	__u32 until = coarse_now() + RESERVATION_SECONDS * ticks_per_second;
	struct nat_entry entry = {.checked = until, .number = until, .is_node = true};

	if (!reply)
		return -EINVAL;
	entry.address = reply->local;
	entry.port = reply->local_port;
	return store_nat(reply, &entry, flags);
}

/* Return true if the node, or a pod that it masquerades, has taken a reserved port. */
__noinline bool is_reservation_lost(const struct nat_key *reply)
{
	const struct nat_entry *entry = reply ? lookup_nat(reply) : NULL;

	if (!entry || (entry->is_node && entry->checked == entry->number))
		return false;
	memory_barrier(); /* a renewal frees the entry, which another key may have reused since */
	return lookup_nat(reply) == entry && is_entry_of(entry, reply);
}

static __always_inline void make_client_key(struct nat_key *key,
					    const struct egress_mapping *mapping)
{
	key->local = mapping->pod;
	key->local_port = mapping->pod_port;
	key->is_reply = 0;
}

static __always_inline bool has_client(const struct egress_mapping *mapping,
				       const struct address *pod, __be16 port)
{
	return mapping->pod_port == port && is_same_address(&mapping->pod, pod);
}

__noinline int remove_egress_mapping(const struct nat_key *reply)
{
	const struct egress_mapping *found;
	const struct nat_key *current;
	struct nat_key key, client;
	bool is_reserved;
	__be32 node;

	if (!reply)
		return 0;
	key = client = *reply;
	found = bpf_map_lookup_elem(&cilia_egress_ports, &key);
	if (!found)
		return 0;
	make_client_key(&client, found);
	node = found->node;
	is_reserved = found->is_reserved;
	if (bpf_map_delete_elem(&cilia_egress_ports, &key))
		return 0;
	current = bpf_map_lookup_elem(&cilia_egress_clients, &client);
	if (current && current->local_port == key.local_port &&
	    is_same_address(&current->local, &key.local))
		bpf_map_delete_elem(&cilia_egress_clients, &client);
	if (is_reserved && !is_reservation_lost(&key))
		bpf_map_delete_elem(&cilia_nat, &key);
	add_usage(node, -1);
	return add_usage(0, -1);
}

/* Store a mapping under a free port; returns 0 or a negative errno. If two CPUs store one for the
 * same flow, the later one is used and the other expires. */
__noinline int store_egress_mapping(const struct egress_record *record)
{
	struct egress_record copy;
	struct nat_key client;
	int error;

	if (!record)
		return -EINVAL;
	copy = *record;
	client = record->reply;
	make_client_key(&client, &copy.mapping);
	error = bpf_map_update_elem(&cilia_egress_ports, &copy.reply, &copy.mapping, BPF_NOEXIST);
	if (error)
		return error;
	error = bpf_map_update_elem(&cilia_egress_clients, &client, &copy.reply, BPF_ANY);
	if (error) {
		bpf_map_delete_elem(&cilia_egress_ports, &copy.reply);
		return error;
	}
	add_usage(copy.mapping.node, 1);
	return add_usage(0, 1);
}

/* Return the state of a TCP connection after a segment. A server's RST counts only near the
 * expected sequence number, so that a guessed port does not end an idle connection. */
static __always_inline __u8 next_state(const struct egress_mapping *mapping,
				       const struct packet *packet, bool is_reply)
{
	__u32 ahead = bpf_ntohl(packet->sequence) - bpf_ntohl(mapping->acknowledged);
	__u8 state = mapping->state, flags = packet->tcp_flags;

	if (flags & TCP_RST)
		return is_reply && mapping->acknowledged && ahead + 1 > RESET_WINDOW_BYTES
			   ? state
			   : state | EGRESS_NAT_STATE_RESET;
	if (flags & TCP_FIN)
		state |= is_reply ? EGRESS_NAT_STATE_SERVER_FIN : EGRESS_NAT_STATE_POD_FIN;
	if (is_reply)
		return state;
	return flags & TCP_SYN ? 0 : (state & ~EGRESS_NAT_STATE_RESET) | EGRESS_NAT_STATE_OPEN;
}

/* Update a mapping for the current packet, and copy it into the context. If both ends send their
 * FIN on two CPUs at the same time, one may be missed, and the mapping stays for longer. */
static __always_inline void track_mapping(struct egress_nat_context *nat,
					  struct egress_mapping *mapping, bool is_reply)
{
	const struct packet *packet = &nat->packet;
	__u32 now = egress_now();
	bool is_due = false;

	if (!packet->is_error && packet->fragment != FRAGMENT_LATER) {
		__u8 state =
		    packet->tcp_flags ? next_state(mapping, packet, is_reply) : mapping->state;

		is_due = state != mapping->state || now - mapping->copied >= COPY_SECONDS ||
			 is_syn(packet);
		if (is_due) {
			mapping->state = state;
			mapping->copied = now;
		}
		if (mapping->seen != now)
			mapping->seen = now;
		if (!is_reply && mapping->acknowledged != packet->acknowledged)
			mapping->acknowledged = packet->acknowledged;
	}
	nat->is_copy_due = is_due;
	nat->record.mapping = *mapping;
}

/* Return true if a mapping exists and has timed out. `is_crowded`: entries or ports are scarce. */
__noinline bool has_expired(const struct nat_key *reply, __u32 is_crowded)
{
	const struct egress_mapping *mapping = reply ? lookup_egress_mapping(reply) : NULL;
	const struct egress_nat_limits *limits = egress_limits();
	const struct egress_nat_group *group;
	__s64 idle;

	if (!mapping || !limits)
		return false;
	idle = (__s32)(egress_now() - mapping->seen);
	if (mapping->state & EGRESS_NAT_STATE_RESET || (mapping->state & BOTH_FINS) == BOTH_FINS)
		return idle > (is_crowded ? 1 : limits->closing_seconds);
	group = served_group(mapping->group);
	if (group && peer_of(group, 0))
		idle -= COPY_SECONDS; /* a peer may have seen packets since its last copy */
	if (mapping->state & EGRESS_NAT_STATE_OPEN)
		return idle > (is_crowded ? limits->tcp_seconds : limits->tcp_ample_seconds);
	if (reply->protocol == IPPROTO_UDP && reply->remote_port != bpf_htons(DNS_PORT))
		return idle > limits->other_seconds;
	if (is_crowded && idle > limits->crowded_seconds)
		return true;
	return idle >
	       (reply->protocol == IPPROTO_TCP ? limits->syn_seconds : limits->other_seconds);
}

/* Remove a mapping that has timed out or lost its address, or else renew its reservation. */
__noinline int sweep_mapping(const struct nat_key *reply, __u32 is_crowded)
{
	const struct egress_mapping *mapping;
	struct nat_key key;

	if (!reply)
		return 0;
	key = *reply;
	mapping = bpf_map_lookup_elem(&cilia_egress_ports, &key);
	if (!mapping)
		return 0;
	if (!bpf_map_lookup_elem(&cilia_egress_exits, &key.local) ||
	    has_expired(reply, is_crowded) || (mapping->is_reserved && is_reservation_lost(reply)))
		return remove_egress_mapping(reply);
	return mapping->is_reserved ? reserve_port(reply, BPF_ANY) : 0;
}
