/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Creation of a NAT mapping for the first packet of a masqueraded flow. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/nat/idle.h"
#include "lib/nat/mapping.h"
#include "lib/nat/ports.h"
#include "lib/nat/time_wait.h"
#include "maps/address.h"
#include "maps/nat.h"

/* Fill in a request to give the flow of a packet the address `source`; returns false if the node
 * has no such address or no NAT ports. */
static __always_inline bool prepare_mapping(struct nat_request *request,
					    const struct packet *packet,
					    const struct address *source, __u32 endpoint)
{
	struct nat_ports ports = nat_ports();

	if (!ports.first || is_martian(source))
		return false;
	request->first_port = ports.first;
	request->ports = ports.last - ports.first + 1;
	request->start = bpf_get_prandom_u32();
	nat_key_of(packet, &request->forward);
	request->reply = request->forward;
	request->reply.is_reply = 1;
	request->reply.local = *source;
	request->reply.local_port = 0;
	request->server = nat_tag(&request->reply);
	request->entry = (struct nat_entry){.checked = coarse_now(),
					    .endpoint = endpoint,
					    .port = packet->source_port,
					    .address = packet->source};
	return true;
}

/* Store the forward entry of a request whose reply entry is stored, and append the mapping to its
 * endpoint's eviction queue; returns 0 or a verdict. Two CPUs may create a mapping for one flow at
 * the same time. The first to store the forward entry wins. */
__noinline int complete_mapping(const struct nat_request *request)
{
	struct nat_entry entry;
	struct nat_turn turn;
	struct nat_key key;

	if (!request)
		return -DROP_NAT_NO_ROOM;
	key = request->forward;
	entry = request->entry;
	entry.address = request->reply.local;
	entry.port = request->reply.local_port;
	if (store_nat(&key, &entry, BPF_NOEXIST)) {
		delete_nat(&request->reply);
		return bpf_map_lookup_elem(&cilia_nat, &key) ? 0 : -DROP_NAT_NO_ROOM;
	}
	turn = (struct nat_turn){.number = entry.number, .endpoint = entry.endpoint};
	if (turn.endpoint)
		bpf_map_update_elem(&cilia_nat_turns, &turn, &key, BPF_ANY);
	return 0;
}

/* Choose a port and store both entries of a mapping; returns 0 or a verdict. */
static __always_inline int insert_mapping(struct __sk_buff *ctx, struct nat_request *request)
{
	struct nat_usage *usage;
	__u32 endpoint;

	if (!request->ports)
		return -DROP_NAT_NO_PORT;
	endpoint = request->entry.endpoint;
	usage = bpf_map_lookup_elem(&cilia_nat_usage, &endpoint);
	request->entry.number = usage ? __sync_fetch_and_add(&usage->head, 1) : 0;
	return search_port(ctx, request) ?: complete_mapping(request);
}

/* Create the mapping of a packet's flow, within the quota of its endpoint; returns 0 or a verdict.
 * `request` is working memory. */
static __always_inline int create_mapping(struct __sk_buff *ctx, const struct packet *packet,
					  const struct address *source, __u32 endpoint,
					  struct nat_request *request)
{
	int verdict;

	if (!has_nat_quota(endpoint))
		return -DROP_NAT_QUOTA;
	if (!prepare_mapping(request, packet, source, endpoint))
		return -DROP_NAT_NO_PORT;
	request->clock = read_tcp_clock(ctx, packet);
	verdict = insert_mapping(ctx, request);
	if (verdict == -DROP_NAT_NO_ROOM && free_one_mapping(endpoint))
		verdict = insert_mapping(ctx, request);
	return verdict;
}
