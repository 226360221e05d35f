// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The gateway's side of egress gateway policies (docs/internals/egress-gateway.md). It shares the
 * maps and configuration variables of cilia.c, and is attached only while the node is a gateway.
 * Its programs run before those of cilia.c, and pass on all packets that are not theirs. */
#include <linux/bpf.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* The shared headers also define functions that only cilia.c uses. */
#pragma clang diagnostic ignored "-Wunused-function"

#include "lib/egress_nat/claims.h"
#include "lib/egress_nat/forward.h"
#include "lib/emit/l3_device.h"
#include "lib/parse/parse.h"
#include "lib/parse/tunnel.h"
#include "lib/trace/drop.h"

char _license[] SEC("license") = "Dual BSD/GPL";

/* This is a function of its own, so that the tunnel key is not on the entry point's stack. */
__noinline __be32 read_sender(struct __sk_buff *ctx)
{
	return egress_sender(ctx);
}

static __always_inline int translate_from_pod(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	int verdict = parse(ctx, &nat->packet) ?: find_client(ctx, nat);

	if (unlikely(verdict == NO_MAPPING))
		verdict = admit_client(nat) ?: allocate_egress_port(ctx, nat);
	if (likely(!verdict))
		verdict = forward_to_server(ctx, nat);
	if (likely(verdict >= 0))
		return forwarded(ctx, &nat->packet, verdict);
	drop(ctx, &nat->packet, NULL, verdict);
	return respond_to_pod(ctx, nat, verdict);
}

static __always_inline int conclude_reply(struct __sk_buff *ctx, struct egress_nat_context *nat,
					  int verdict)
{
	if (likely(verdict >= 0))
		return forwarded(ctx, &nat->packet, verdict);
	drop(ctx, &nat->packet, NULL, verdict);
	return verdict == -DROP_TOO_BIG ? respond_to_server(ctx, nat) : TC_ACT_SHOT;
}

/* Translate a reply that a peer has referred; returns a verdict. It is never referred again. */
static __always_inline int receive_referral(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	if (!sending_peer(nat))
		return -DROP_UNKNOWN_SENDER;
	return find_reply(ctx, nat) ? forward_to_pod(ctx, nat) : -DROP_CT_INVALID;
}

/* Frames of nodes for this gateway: TC ingress of the VXLAN device. */
SEC("tc")
int egress_overlay(struct __sk_buff *ctx)
{
	const struct egress_header *header = egress_header_of(ctx);
	struct egress_nat_context *nat;
	int kind, verdict;

	if (!header || header->kind == EGRESS_FRAME_REPLY || header->kind == EGRESS_FRAME_ANSWER)
		return TC_ACT_UNSPEC;
	nat = begin_egress_context(HOOK_FROM_OVERLAY);
	if (!nat)
		return TC_ACT_SHOT;
	kind = header->kind;
	nat->group = bpf_ntohl(header->group);
	nat->packet.tunnel = read_sender(ctx);
	if (!nat->packet.tunnel)
		return TC_ACT_UNSPEC;
	if (likely(kind == EGRESS_FRAME_DATA))
		return translate_from_pod(ctx, nat);
	if (has_l3_devices && kind == EGRESS_FRAME_TRANSLATED)
		return receive_translated(ctx, nat);
	if (kind == EGRESS_FRAME_PROBE)
		return answer_probe(ctx, nat);
	if (kind == EGRESS_FRAME_SYNC)
		return receive_sync(ctx, nat);
	if (kind == EGRESS_FRAME_REFERRAL)
		return conclude_reply(ctx, nat,
				      parse(ctx, &nat->packet) ?: receive_referral(ctx, nat));
	if (kind != EGRESS_FRAME_COPY)
		return TC_ACT_UNSPEC;
	verdict = parse(ctx, &nat->packet) ?: receive_copy(ctx, nat);
	return verdict ? drop(ctx, &nat->packet, NULL, verdict) : TC_ACT_SHOT;
}

/* Return true if a packet at an uplink is for the tunnels between nodes, or not for this device. */
static __always_inline bool is_never_reply(struct __sk_buff *ctx, __u32 link_bytes)
{
	return is_tunnel_packet(ctx, link_bytes) || ctx->pkt_type != PACKET_HOST ||
	       is_for_vlan(ctx) || (wireguard_port && is_wireguard_packet(ctx, link_bytes, false));
}

/* Replies to the egress addresses: TC ingress of an uplink. */
SEC("tc")
int egress_uplink(struct __sk_buff *ctx)
{
	struct egress_nat_context *nat;
	__s64 floating_group;
	int verdict;

	if (is_l3_device(ctx) && !has_ethernet_header(ctx)) {
		floating_group = is_never_reply(ctx, 0) ? -1 : find_l3_exit(ctx);
		if (floating_group >= 0 && add_ethernet_header(ctx, HOOK_FROM_UPLINK))
			return TC_ACT_SHOT;
	} else {
		verdict = ctx->protocol == bpf_htons(ETH_P_IP) ? TC_ACT_UNSPEC : defend_claims(ctx);
		if (verdict != TC_ACT_UNSPEC || is_never_reply(ctx, ETH_HLEN))
			return verdict;
		floating_group = find_exit(ctx);
	}
	if (floating_group < 0)
		return TC_ACT_UNSPEC;
	nat = begin_egress_context(HOOK_FROM_UPLINK);
	if (!nat)
		return TC_ACT_SHOT;
	verdict = parse(ctx, &nat->packet);
	if (likely(!verdict && find_reply(ctx, nat)))
		return conclude_reply(ctx, nat, forward_to_pod(ctx, nat));
	if (!floating_group || is_for_this_node(&nat->packet))
		return TC_ACT_UNSPEC;
	nat->group = floating_group;
	return conclude_reply(ctx, nat, verdict ?: refer_to_peer(ctx, nat));
}

/* Sweep the mappings whose keys follow an Ethernet header; returns the time. This is attached
 * nowhere. */
SEC("tc")
int egress_sweep(struct __sk_buff *ctx)
{
	const struct egress_nat_limits *limits = egress_limits();
	bool is_crowded = limits && usage_of(0) > (__s32)(limits->mappings / 2);
	struct nat_key key = {};

	for (__u32 i = 0; i < EGRESS_NAT_LIMIT_BATCH; i++) {
		if (bpf_skb_load_bytes(ctx, ETH_HLEN + i * sizeof(key), &key, sizeof(key)))
			break;
		sweep_mapping(&key, is_crowded);
	}
	return egress_now();
}

/* Return the version of the host's IPsec policies. This is attached nowhere. */
SEC("tc")
int egress_ipsec(struct __sk_buff *ctx)
{
	return outbound_ipsec_version(ctx);
}

/* Store the mapping that follows an Ethernet header, which the agent has fetched from a peer;
 * returns 0 or a drop reason. This is attached nowhere. */
SEC("tc")
int egress_adopt(struct __sk_buff *ctx)
{
	struct egress_record record = {};

	if (bpf_skb_load_bytes(ctx, ETH_HLEN, &record, sizeof(record)))
		return DROP_INVALID_PACKET;
	return is_outdated(&record) ? 0 : -adopt_mapping(&record, EGRESS_NAT_STATE_OPEN);
}
