/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The search for a gateway's source port. It never takes the port of a live flow. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/egress_nat/mappings.h"
#include "lib/nat/ports.h"

#define OWN_PORT_TRIES 32
#define ANY_PORT_TRIES 128
#define PORT_STRIDE    104729 /* a prime above 65,535, so a search repeats no port */

/* Store the context's mapping under a port, if that is free; returns true if the search is over. */
__noinline bool try_egress_port(struct __sk_buff *ctx, struct egress_nat_context *nat, __u32 port,
				__u32 takes_expired)
{
	struct nat_key *reply;
	int error;

	if (!nat)
		return true;
	reply = &nat->record.reply;
	reply->local_port = bpf_htons(port);
	if (lookup_egress_mapping(reply)) {
		if (!takes_expired || !has_expired(reply, true))
			return false;
		remove_egress_mapping(reply);
	}
	if (!is_port_free(ctx, reply))
		return false;
	error = nat->record.mapping.is_reserved ? reserve_port(reply, BPF_NOEXIST) : 0;
	if (!error) {
		error = store_egress_mapping(&nat->record);
		if (error && nat->record.mapping.is_reserved)
			delete_nat(reply);
	}
	nat->is_full = error;
	return error != -EEXIST;
}

__noinline int record_shortage(const struct egress_nat_context *nat)
{
	struct egress_shortage fresh, *known;
	struct nat_key key;

	if (!nat)
		return 0;
	key = nat->record.reply;
	key.local_port = 0;
	known = bpf_map_lookup_elem(&cilia_egress_shortages, &key);
	fresh = (struct egress_shortage){nat->group, egress_now(), known ? known->drops + 1 : 1};
	if (!known)
		return bpf_map_update_elem(&cilia_egress_shortages, &key, &fresh, BPF_ANY);
	*known = fresh;
	return 0;
}

/* Find a port and store the context's mapping; returns 0 or a verdict.
 *
 * A node takes a port from a peer's part only if its own part is crowded. Two flows then collide if
 * both nodes choose the same port before the first copy arrives. */
__noinline int allocate_egress_port(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	const struct egress_mapping *mapping;
	__u32 start = bpf_get_prandom_u32() >> 8;
	bool is_over = false;

	if (!group)
		return -DROP_NO_EGRESS_IP;
	mapping = &nat->record.mapping;
	if (nat->packet.protocol == IPPROTO_TCP)
		start = preferred_offset(&nat->record.reply, mapping->pod_port, group->own_ports) +
			(word_of(&mapping->pod, 3) * 0x85ebca6b >> 8);
	for (__u32 i = 0; i < OWN_PORT_TRIES && !is_over; i++)
		is_over = try_egress_port(
		    ctx, nat, group->first_own_port + (start + i * PORT_STRIDE) % group->own_ports,
		    false);
	start = bpf_get_prandom_u32() >> 8;
	for (__u32 i = 0; i < ANY_PORT_TRIES && !is_over; i++)
		is_over = try_egress_port(
		    ctx, nat, group->first_port + (start + i * PORT_STRIDE) % group->ports, true);
	if (is_over)
		return nat->is_full ? -DROP_NAT_NO_ROOM : 0;
	record_shortage(nat);
	return -DROP_NAT_NO_PORT;
}
