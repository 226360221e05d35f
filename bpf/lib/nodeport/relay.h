/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Relay of packets between a client and a backend that is not on this node. The packets bypass this
 * node's stack, except for IPv4 fragmentation; see relay_to_backend(). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/emit/encap.h"
#include "lib/emit/icmp_error.h"
#include "lib/emit/pmtu.h"
#include "lib/emit/reject.h"
#include "lib/emit/route.h"
#include "lib/emit/split.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/nat/ports.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/frame.h"
#include "lib/nodeport/option.h"
#include "lib/nodeport/table.h"
#include "lib/parse/cursor.h"
#include "lib/parse/ipv4.h"
#include "lib/parse/l4.h"
#include "lib/trace/drop.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/nat.h"

/* Look up the route to `tunnel`, or to `ends->remote` if `tunnel` is 0, and cache it in `hop`.
 * Returns true if the MAC address of the next hop is known. */
__noinline int lookup_route(struct __sk_buff *ctx, struct hop *hop, const struct nat_key *ends,
			    __u32 tunnel)
{
	struct bpf_fib_lookup route = {.ifindex = ctx->ifindex, .tot_len = sizeof(struct ipv6hdr)};
	__u32 mtu = 0;
	int found;

	if (!hop || !ends)
		return false;
	if (tunnel || is_ipv4(&ends->remote)) {
		route.family = AF_INET;
		route.ipv4_src = tunnel ? node_ipv4 : ipv4_of(&ends->local);
		route.ipv4_dst = tunnel ? tunnel : ipv4_of(&ends->remote);
	} else {
		route.family = AF_INET6;
		*(struct address *)route.ipv6_src = ends->local;
		*(struct address *)route.ipv6_dst = ends->remote;
	}
	if (is_strict && !tunnel) { /* the rules of node-to-node encryption match these */
		route.l4_protocol = ends->protocol;
		route.sport = ends->local_port;
		route.dport = ends->remote_port;
	}
	found = bpf_fib_lookup(ctx, &route, sizeof(route), 0);
	bpf_check_mtu(ctx, route.ifindex, &mtu, 0, 0);
	if (tunnel && overlay_mtu)
		mtu = overlay_mtu;
	__builtin_memcpy(hop->macs, route.dmac, ETH_ALEN);
	__builtin_memcpy(hop->macs + ETH_ALEN, route.smac, ETH_ALEN);
	hop->ifindex = !found || found == BPF_FIB_LKUP_RET_NO_NEIGH ? route.ifindex : 0;
	hop->mtu = mtu < MAX_PACKET_BYTES ? mtu : MAX_PACKET_BYTES;
	cpu_barrier(); /* for is_route_fresh() */
	hop->is_resolved = !found;
	hop->checked = coarse_now();
	return !found;
}

/* Send a packet that was rewritten into a reply out of the device that it arrived on; returns a TC
 * action. */
static __always_inline int send_back(struct __sk_buff *ctx)
{
	ctx->mark = MARK_RELAYED;
	return bpf_redirect(ctx->ifindex, 0);
}

/* Drop a packet that exceeds `mtu`, and report the MTU to its sender in an ICMP error; returns a TC
 * action. */
__noinline int reject_too_big(struct __sk_buff *ctx, const struct packet *packet, __u32 mtu)
{
	struct icmp_error error;

	drop(ctx, packet, NULL, -DROP_TOO_BIG);
	if (!packet || packet->is_error || packet->fragment == FRAGMENT_LATER || !swap_macs(ctx))
		return TC_ACT_SHOT;
	error = too_big_error(packet, mtu);
	if (write_error(ctx, packet, &packet->destination, &error))
		return TC_ACT_SHOT;
	return packet->tunnel && set_tunnel(ctx, IDENTITY_WORLD, packet->tunnel) ? TC_ACT_SHOT
										 : send_back(ctx);
}

/* Replace the source address of an IPv4 packet; returns non-zero on failure. The L4 checksum is
 * updated too, because netfilter marks a packet with a wrong one as invalid. */
static __noinline int set_ipv4_source(struct __sk_buff *ctx, __be32 source)
{
	__u64 flags = BPF_F_PSEUDO_HDR | sizeof(source);
	struct iphdr ip;

	if (bpf_skb_load_bytes(ctx, ETH_HLEN, &ip, sizeof(ip)))
		return -1;
	if (ip.protocol == IPPROTO_UDP)
		flags |= BPF_F_MARK_MANGLED_0;
	if ((ip.protocol == IPPROTO_TCP || ip.protocol == IPPROTO_UDP) &&
	    !(ip.frag_off & bpf_htons(FRAGMENT_OFFSET)) &&
	    bpf_l4_csum_replace(ctx, checksum_offset(ip.protocol, ETH_HLEN + ip.ihl * 4), ip.saddr,
				source, flags))
		return -1;
	return bpf_l3_csum_replace(ctx, ETH_HLEN + offsetof(struct iphdr, check), ip.saddr, source,
				   sizeof(source)) ||
	       bpf_skb_store_bytes(ctx, ETH_HLEN + offsetof(struct iphdr, saddr), &source,
				   sizeof(source), 0);
}

/* Return true if a packet that leaves through an uplink is relayed. A packet with MARK_RELAYED_SNAT
 * gets the node's address as its source here; see lib/base/mark.h. */
static __always_inline bool complete_relayed(struct __sk_buff *ctx)
{
	__u32 mark = relay_mark(ctx);

	return mark == MARK_RELAYED ||
	       (mark == MARK_RELAYED_SNAT && !set_ipv4_source(ctx, node_ipv4));
}

/* Send a packet to a cached next hop; returns a verdict.
 *
 * In the clock tick of a route lookup, packets go through bpf_redirect_neigh(), so that the kernel
 * keeps the neighbour entry confirmed. A packet from the tunnel takes that path only if it has to,
 * because before Linux 6.18 that helper leaks the packet's tunnel key. */
__noinline int send_by_route(struct __sk_buff *ctx, const struct hop *hop)
{
	__u32 *macs = frame_bytes(ctx, ETH_HLEN);

	if (!hop || !hop->ifindex)
		return -DROP_NO_ENDPOINT;
	ctx->mark = MARK_RELAYED;
	if (!hop->is_resolved || !macs)
		return bpf_redirect_neigh(hop->ifindex, NULL, 0, 0);
	for (int i = 0; i < 3; i++)
		macs[i] = ((const __u32 *)hop->macs)[i];
	if (hop->checked == coarse_now() && ctx->ifindex != overlay_ifindex)
		return bpf_redirect_neigh(hop->ifindex, NULL, 0, 0);
	return bpf_redirect(hop->ifindex, 0);
}

/* Return true if the IPv4 fragments from the current device can be relayed to `hop` without the
 * host's stack. The answer must be the same for all fragments of a packet, because a firewall in
 * the stack holds each fragment until it has the others. */
static __always_inline bool can_relay_fragments(struct __sk_buff *ctx, const struct hop *hop)
{
	__u32 mtu = 0;

	bpf_check_mtu(ctx, ctx->ifindex, &mtu, 0, 0);
	return hop->is_resolved && mtu <= hop->mtu;
}

/* Send a fragment that exceeds the MTU of a resolved hop in two parts; returns a verdict. */
static __always_inline int send_in_two_parts(struct __sk_buff *ctx, const struct hop *hop)
{
	ctx->mark = MARK_RELAYED;
	if (bpf_skb_store_bytes(ctx, 0, hop->macs, sizeof(hop->macs), 0) ||
	    send_fragment_head(ctx, hop->ifindex, hop->mtu))
		return -DROP_TOO_BIG;
	return send_by_route(ctx, hop);
}

/* Result of comparing the size of a packet with an MTU. */
enum mtu_fit { FITS, FITS_IF_FRAGMENTED, TOO_BIG };

__noinline enum mtu_fit mtu_fit(struct __sk_buff *ctx, const struct packet *packet, __u32 mtu)
{
	if (!packet || ctx->len <= mtu + ETH_HLEN || wire_bytes(ctx, packet) <= mtu)
		return FITS;
	return may_fragment(ctx, packet) ? FITS_IF_FRAGMENTED : TOO_BIG;
}

/* Return true if a packet to the backend needs the LB option. Every fragment gets the option,
 * because the option changes the source address, and all fragments of a packet must have the same
 * source. */
__noinline int needs_lb_option(const struct packet *packet, const struct external_flow *flow)
{
	return packet && flow && flow->is_to_pod && !packet->is_error &&
	       (packet->tcp_flags & TCP_SYN || packet->fragment || may_be_unknown(flow));
}

/* Relay a client's packet to the backend, with the tuple `np->ends`; returns a verdict.
 *
 * Without a tunnel, a whole IPv4 packet that needs fragmentation goes through the host's stack,
 * because its checksum may be unfinished. So do fragments, unless can_relay_fragments().
 *
 * A packet that is dropped here does not update the flow, because the flow's state must reflect the
 * packets that the backend's node has seen. */
__noinline int relay_to_backend(struct __sk_buff *ctx, struct packet *packet,
				struct nodeport_context *np, struct external_flow *flow)
{
	int has_option = needs_lb_option(packet, flow), fit, verdict;
	__u32 mtu;

	if (!np || !packet || !flow)
		return -DROP_CT_INVALID;
	set_frontend(packet, flow);
	if (!is_route_fresh(&flow->to_backend))
		lookup_route(ctx, &flow->to_backend, &np->ends, flow->tunnel);
	mtu = flow->to_backend.mtu - (has_option ? lb_option_bytes(packet->family) : 0);
	fit = mtu_fit(ctx, packet, mtu);
	if (fit == TOO_BIG)
		return reject_too_big(ctx, packet, mtu);
	if (!decrement_ttl(ctx, packet->family))
		return -DROP_TTL_EXCEEDED;
	if (has_option)
		node_address(packet->family, &np->ends.local);
	verdict = set_ends(ctx, packet, &np->ends, false);
	if (!verdict && has_option) {
		verdict = add_lb_option(ctx, packet->family, flow);
		packet->offset += lb_option_bytes(packet->family);
	}
	if (verdict)
		return verdict;
	track_external(packet, flow, true);
	if (flow->tunnel)
		return send_by_tunnel(ctx, IDENTITY_WORLD, flow->tunnel);
	if (packet->family == 6 || (fit == FITS && !packet->fragment))
		return send_by_route(ctx, &flow->to_backend);
	if (packet->fragment && can_relay_fragments(ctx, &flow->to_backend))
		return fit == FITS ? send_by_route(ctx, &flow->to_backend)
				   : send_in_two_parts(ctx, &flow->to_backend);
	ctx->mark = ipv4_of(&packet->source) == node_ipv4 ? MARK_RELAYED_SNAT : MARK_RELAYED;
	return set_ipv4_source(ctx, ipv4_of(&np->key.remote)) ? -DROP_INVALID_PACKET : TC_ACT_OK;
}

/* Relay a backend's reply to the client, with the tuple `np->ends`; returns a verdict. If a socket
 * of the node has taken the flow's port since, the flow is removed and the packet goes to that
 * socket, as in is_for_node(). */
__noinline int relay_to_client(struct __sk_buff *ctx, struct packet *packet,
			       struct nodeport_context *np, struct external_flow *flow)
{
	int verdict;

	if (!np || !packet || !flow)
		return -DROP_CT_INVALID;
	if (!packet->tunnel &&
	    (packet->protocol == IPPROTO_TCP ? is_syn(packet)
					     : !is_route_fresh(&flow->to_client)) &&
	    has_socket(ctx, &np->key)) {
		remove_external(flow->number);
		return TC_ACT_OK;
	}
	track_external(packet, flow, false);
	if (!is_route_fresh(&flow->to_client))
		lookup_route(ctx, &flow->to_client, &np->ends, 0);
	if (mtu_fit(ctx, packet, flow->to_client.mtu) != FITS)
		return reject_too_big(ctx, packet, flow->to_client.mtu);
	if (!decrement_ttl(ctx, packet->family))
		return -DROP_TTL_EXCEEDED;
	verdict = set_ends(ctx, packet, &np->ends, false);
	return verdict ? verdict : send_by_route(ctx, &flow->to_client);
}
