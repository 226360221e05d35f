/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Holds the addresses that the agent has won in an L2 election, also while no agent runs: answers
 * ARP and neighbour solicitations, confirms the claims to standbys, and yields to any other
 * claimant. All other frames go on to the agent's speaker (services/agent/features/l2). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/emit/arp.h"
#include "lib/emit/ndp.h"
#include "maps/claims.h"
#include "maps/host_address.h"

#define ETH_P_ELECTION        0x88b5
#define ELECTION_ADVERT       0x43494c31 /* "CIL1" */
#define ELECTION_QUERY        0x43494c3f /* "CIL?" */
#define ELECTION_ADDRESSES    75
#define ND_SOLICITED_OVERRIDE 0x60000000

#ifndef CLAIMS
#define CLAIMS cilia_l2_claims /* an egress gateway has a map of its own */
#endif

/* The frame of services/agent/features/l2/adverts.py. Its addresses follow. */
struct election_frame {
	struct ethhdr ethernet;
	__be32 magic;
	__u8 unread[13];
	__u8 count;
} __attribute__((packed));

static __always_inline const struct l2_claim *claim_of(const struct __sk_buff *ctx,
						       const struct address *address)
{
	const struct l2_claim *claim = bpf_map_lookup_elem(&CLAIMS, address);

	return claim && claim->ifindex == ctx->ifindex ? claim : NULL;
}

static __always_inline int answer_sender(const struct __sk_buff *ctx, struct ethhdr *ethernet,
					 const struct l2_claim *claim)
{
	__builtin_memcpy(ethernet->h_dest, ethernet->h_source, ETH_ALEN);
	__builtin_memcpy(ethernet->h_source, claim->mac, ETH_ALEN);
	return bpf_redirect(ctx->ifindex, 0);
}

static __noinline int answer_claimed_arp(struct __sk_buff *ctx)
{
	struct arp_ipv4 *arp = frame_bytes(ctx, sizeof(*arp));
	const struct l2_claim *claim;
	struct address target;

	if (!arp || !is_ipv4_over_ethernet(arp) || arp->operation != bpf_htons(ARP_REQUEST) ||
	    arp->sender == arp->target)
		return TC_ACT_UNSPEC;
	map_ipv4(&target, arp->target);
	claim = claim_of(ctx, &target);
	if (!claim)
		return TC_ACT_UNSPEC;
	arp->operation = bpf_htons(ARP_REPLY);
	__builtin_memcpy(arp->target_mac, arp->sender_mac, ETH_ALEN);
	__builtin_memcpy(arp->sender_mac, claim->mac, ETH_ALEN);
	arp->target = arp->sender;
	arp->sender = ipv4_of(&target);
	return answer_sender(ctx, &arp->ethernet, claim);
}

/* Duplicate address detection, which has no source address, is left to the agent. */
static __noinline int answer_claimed_solicitation(struct __sk_buff *ctx)
{
	struct neighbour_message *message = frame_bytes(ctx, ND_BYTES_NO_OPTION);
	const struct l2_claim *claim;
	struct address target;

	if (!message || message->ip.nexthdr != IPPROTO_ICMP6 ||
	    message->ip.hop_limit != ND_HOP_LIMIT || message->type != ND_NEIGHBOUR_SOLICIT ||
	    message->code || !message->ip.saddr.in6_u.u6_addr32[0])
		return TC_ACT_UNSPEC;
	target = message->target;
	claim = is_ipv4(&target) ? NULL : claim_of(ctx, &target);
	if (!claim || bpf_skb_change_tail(ctx, sizeof(*message), 0))
		return TC_ACT_UNSPEC;
	message = frame_bytes(ctx, sizeof(*message));
	if (!message)
		return TC_ACT_SHOT;
	message->ip.payload_len = bpf_htons(ND_BYTES);
	message->ip.daddr = message->ip.saddr;
	__builtin_memcpy(&message->ip.saddr, &target, sizeof(target));
	message->type = ND_NEIGHBOUR_ADVERT;
	message->flags = bpf_htonl(ND_SOLICITED_OVERRIDE);
	message->option = ND_TARGET_MAC;
	message->option_length = 1;
	__builtin_memcpy(message->mac, claim->mac, ETH_ALEN);
	message->checksum = 0;
	message->checksum =
	    icmp6_checksum((void *)message + ADDRESSES_OFFSET, &message->type, ND_BYTES);
	return answer_sender(ctx, &message->ethernet, claim);
}

/* Return true if this node holds an address of an election frame. If `yields` is set and another
 * node sent the frame, give the address up. */
__noinline bool check_listed_claim(struct __sk_buff *ctx, __u32 index, __u32 yields)
{
	__u32 offset = sizeof(struct election_frame) + index * sizeof(struct address);
	const struct l2_claim *claim;
	struct address address;

	if (bpf_skb_load_bytes(ctx, offset, &address, sizeof(address)))
		return false;
	claim = claim_of(ctx, &address);
	if (!claim)
		return false;
	if (yields && !has_mac(ctx, claim->mac))
		bpf_map_delete_elem(&CLAIMS, &address);
	return true;
}

/* Return a standby's query as an advertisement if this node holds all its addresses. Give up the
 * addresses in another node's advertisement; an agent that outranks it writes them again. */
static __noinline int handle_election(struct __sk_buff *ctx)
{
	struct election_frame frame, reply;
	bool is_query = ctx->pkt_type == PACKET_HOST;

	if (bpf_skb_load_bytes(ctx, 0, &frame, sizeof(frame)) ||
	    bpf_ntohl(frame.magic) != (is_query ? ELECTION_QUERY : ELECTION_ADVERT))
		return TC_ACT_UNSPEC;
	for (__u32 i = 0; i < ELECTION_ADDRESSES && i < frame.count; i++)
		if (!check_listed_claim(ctx, i, !is_query) && is_query)
			return TC_ACT_UNSPEC;
	if (!is_query || !frame.count)
		return TC_ACT_UNSPEC;
	reply = frame;
	reply.magic = bpf_htonl(ELECTION_ADVERT);
	__builtin_memcpy(reply.ethernet.h_dest, frame.ethernet.h_source, ETH_ALEN);
	__builtin_memcpy(reply.ethernet.h_source, frame.ethernet.h_dest, ETH_ALEN);
	if (bpf_skb_store_bytes(ctx, 0, &reply, sizeof(reply), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(ctx->ifindex, 0);
}

/* Handle a frame at an uplink; returns a TC action, or TC_ACT_UNSPEC if it was not answered. */
__noinline int defend_claims(struct __sk_buff *ctx)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	if (!ethernet || ethernet->h_source[0] & 1 || ctx->pkt_type == PACKET_OTHERHOST ||
	    is_for_vlan(ctx))
		return TC_ACT_UNSPEC;
	if (ctx->protocol == bpf_htons(ETH_P_IPV6))
		return answer_claimed_solicitation(ctx);
	if (ctx->protocol == bpf_htons(ETH_P_ARP))
		return answer_claimed_arp(ctx);
	return ctx->protocol == bpf_htons(ETH_P_ELECTION) ? handle_election(ctx) : TC_ACT_UNSPEC;
}
