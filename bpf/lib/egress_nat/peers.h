/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Checks of senders, and the copies that give all gateways of a floating address the same mappings.
 *
 * A copy is a clone of a packet, with the pod's address and port. The padding of its header has the
 * mapping's state and port. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/egress_nat/mappings.h"
#include "lib/emit/egress.h"
#include "lib/parse/fragment.h"

#define COPY_OF_REPLY 0x80

struct copy_header {
	__be32 magic;
	__u8 kind;
	__u8 state; /* enum egress_nat_state, and COPY_OF_REPLY */
	__be16 port;
	__be32 group;
};

/* Return the node of this cluster that has an underlay address, or 0. */
__noinline __be32 node_at(__be32 sender)
{
	struct ipcache_info known;
	struct address address;
	__be32 node;

	if (sender == node_ipv4)
		return sender;
	map_ipv4(&address, sender);
	node = lookup_tunnel_node(&address, &known);
	return is_remote_node(known.identity) && !(known.flags & IPCACHE_FOREIGN) ? node : 0;
}

/* Return the node that has a pod's address, or 0. */
__noinline __be32 node_of_pod(const struct address *pod)
{
	struct ipcache_info known;
	__be32 node;

	if (!pod)
		return 0;
	if (is_local(pod))
		return node_ipv4;
	node = lookup_tunnel_node(pod, &known);
	return is_pod(known.identity) ? node : 0;
}

/* Return the peer in the current group that sent the frame, or 0. */
__noinline __be32 sending_peer(const struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	__be32 node;

	if (!group)
		return 0;
	node = node_at(nat->packet.tunnel);
	for (int i = 0; i < EGRESS_NAT_LIMIT_PEERS; i++)
		if (peer_of(group, i) == node)
			return node;
	return 0;
}

/* Describe a new mapping for a pod's packet in the context. */
static __always_inline void begin_record(struct egress_nat_context *nat, __be32 node)
{
	struct egress_record *record = &nat->record;

	nat_key_of(&nat->packet, &record->reply);
	record->reply.local = nat->exit.address;
	record->reply.is_reply = 1;
	__builtin_memset(&record->mapping, 0, sizeof(record->mapping));
	record->mapping.pod = nat->packet.source;
	record->mapping.pod_port = nat->packet.source_port;
	record->mapping.node = node;
	record->mapping.group = nat->group;
	record->mapping.seen = record->mapping.copied = egress_now();
}

/* Send a copy to each peer. This overwrites the frame's MAC addresses. */
__noinline int send_copies(struct __sk_buff *ctx, const struct egress_nat_context *nat,
			   __u32 direction)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	struct copy_header *header = frame_bytes(ctx, sizeof(*header));

	if (!group || !header || !peer_of(group, 0))
		return 0;
	*header = (struct copy_header){bpf_htonl(EGRESS_WIRE_MAGIC), EGRESS_FRAME_COPY,
				       nat->record.mapping.state | direction,
				       nat->record.reply.local_port, bpf_htonl(nat->group)};
	ctx->tc_index = KEYED_INDEX;
	for (int i = 0; i < EGRESS_NAT_LIMIT_PEERS && peer_of(group, i); i++)
		if (!set_tunnel(ctx, EGRESS_WIRE_VNI, peer_of(group, i)))
			bpf_clone_redirect(ctx, overlay_ifindex, 0);
	return 0;
}

/* Return true if this node has a more recent mapping for the flow or for the port of a record. */
__noinline bool is_outdated(const struct egress_record *record)
{
	const struct egress_mapping *known;
	const struct nat_key *reply;
	struct nat_key key;

	if (!record)
		return true;
	key = record->reply;
	known = bpf_map_lookup_elem(&cilia_egress_ports, &key);
	if (known && (__s32)(known->seen - record->mapping.seen) > 0)
		return true;
	make_client_key(&key, &record->mapping);
	reply = bpf_map_lookup_elem(&cilia_egress_clients, &key);
	known = reply ? bpf_map_lookup_elem(&cilia_egress_ports, reply) : NULL;
	return known && (__s32)(known->seen - record->mapping.seen) > 0;
}

/* Store a peer's mapping; returns 0 or a verdict. `kept` are the bits of a known flow's state that
 * stay, because each gateway may see only one direction. */
__noinline int adopt_mapping(const struct egress_record *record, __u32 kept)
{
	struct egress_mapping *known = record ? lookup_egress_mapping(&record->reply) : NULL;
	const struct egress_mapping *fresh;

	if (!record)
		return 0;
	fresh = &record->mapping;
	if (known && known->node == fresh->node &&
	    has_client(known, &fresh->pod, fresh->pod_port)) {
		known->state = (known->state & kept) | fresh->state;
		known->seen = known->copied = fresh->seen;
		known->group = fresh->group;
		known->acknowledged = 0;
		return 0;
	}
	if (known)
		remove_egress_mapping(&record->reply);
	return store_egress_mapping(record) ? -DROP_NAT_NO_ROOM : 0;
}

/* Store the mapping of a parsed copy; returns 0 or a verdict. */
__noinline int receive_copy(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	const struct copy_header *header = frame_bytes(ctx, sizeof(*header));
	__be32 node;

	if (!group || !header) /* the peer got a new policy first */
		return 0;
	if (header->state & COPY_OF_REPLY)
		swap_ends(&nat->packet);
	node = node_of_pod(&nat->packet.source);
	if (!node || !sending_peer(nat))
		return -DROP_UNKNOWN_SENDER;
	nat->exit = *exit_for(group, &nat->packet.source);
	begin_record(nat, node);
	nat->record.reply.local_port = header->port;
	nat->record.mapping.state = header->state & ~COPY_OF_REPLY;
	return adopt_mapping(&nat->record, is_syn(&nat->packet) ? 0 : ~EGRESS_NAT_STATE_RESET);
}

/* Send a reply without a mapping to the peer whose part of the ports it is for; returns a verdict.
 * The reply may have overtaken its copy, or this node may have been cut off. The parts are in the
 * order of the group's nodes, as the peers are. */
__noinline int refer_to_peer(struct __sk_buff *ctx, const struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	__u64 part, own;

	if (!group || is_syn(&nat->packet))
		return -DROP_CT_INVALID;
	part =
	    (__u32)(bpf_ntohs(nat->packet.destination_port) - group->first_port) / group->own_ports;
	own = (__u32)(group->first_own_port - group->first_port) / group->own_ports;
	if (part == own)
		return -DROP_CT_INVALID;
	part -= part > own;
	track_fragment(ctx, &nat->packet);
	for (__u32 i = 0; i < EGRESS_NAT_LIMIT_PEERS && peer_of(group, i); i++) {
		barrier_var(part); /* keeps the index constant for the verifier */
		if (!part--)
			return send_egress_frame(ctx, EGRESS_FRAME_REFERRAL, nat->group,
						 peer_of(group, i));
	}
	return -DROP_CT_INVALID;
}

/* Pass a frame of a peer's agent to this node's agent, with the peer in place of the group; returns
 * a TC action. */
__noinline int receive_sync(struct __sk_buff *ctx, const struct egress_nat_context *nat)
{
	__be32 peer = sending_peer(nat);
	struct egress_header *header = frame_bytes(ctx, sizeof(*header));

	if (!peer || !header || ctx->protocol != bpf_htons(EGRESS_WIRE_SYNC_ETHERTYPE))
		return TC_ACT_SHOT;
	header->group = peer;
	return TC_ACT_OK;
}

/* Answer a probe if this node can serve its group; returns a TC action. */
__noinline int answer_probe(struct __sk_buff *ctx, const struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	struct {
		__be32 ipv4;
		struct address ipv6;
	} served = {};
	__be32 node;
	int verdict;

	if (!group || !(group->ipv4.is_ready | group->ipv6.is_ready) || has_unchecked_ipsec(ctx))
		return TC_ACT_SHOT;
	if (group->ipv4.is_ready)
		served.ipv4 = ipv4_of(&group->ipv4.address);
	if (group->ipv6.is_ready)
		served.ipv6 = group->ipv6.address;
	node = node_at(nat->packet.tunnel);
	if (!node || bpf_skb_store_bytes(ctx, ETH_HLEN + offsetof(struct egress_probe, ipv4),
					 &served, sizeof(served), 0))
		return TC_ACT_SHOT;
	verdict = send_egress_frame(ctx, EGRESS_FRAME_ANSWER, nat->group, node);
	return verdict < 0 ? TC_ACT_SHOT : verdict;
}
