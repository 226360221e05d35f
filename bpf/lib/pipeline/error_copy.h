/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Copies of ICMP errors that ECMP delivers to a node without their flow.
 *
 * That node sends a copy to the other entry nodes. Only the outer addresses change, so a copy needs
 * neither a tunnel nor an IP option:
 *
 *              outer header            quoted packet
 *   error      router -> frontend      frontend -> client
 *   copy       node -> other node      frontend -> client
 *
 * The receiver restores the destination from the quoted source, and handles the error like one from
 * a router. It never copies a copy, so there is no loop. A forged copy can do no more than an error
 * that is sent to the frontend. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/emit/pmtu.h"
#include "lib/emit/rewrite.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/nodeport/error.h"
#include "lib/nodeport/relay.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/parse.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/budget.h"
#include "maps/entry_node.h"
#include "maps/event.h"
#include "maps/external.h"

#define MAX_ERROR_BYTES 1280 /* RFC 4443, 2.4; IPv4 errors are shorter */

/* Progress of the copies of one error. bpf_clone_redirect() needs the MAC address of the next hop,
 * and only the original packet can wait for the kernel to resolve one. The original therefore goes
 * to a random node among the unresolved ones. */
struct error_copies {
	struct address waiting; /* the node that gets the original */
	__u32 waiting_ifindex;
	__u32 unresolved;
	__u32 sent;
	__u32 family;
};

static __always_inline bool is_mtu_error(struct __sk_buff *ctx, const struct packet *packet)
{
	__u8 code = 0;

	if (packet->family == 6)
		return packet->icmp_type == ICMP6_PACKET_TOO_BIG;
	bpf_skb_load_bytes(ctx, packet->offset + 1, &code, sizeof(code));
	return packet->icmp_type == ICMP_DEST_UNREACH && code == ICMP_FRAGMENTATION;
}

/* Spend the credit for some copies; returns false if there is too little. Half of the bucket is
 * reserved for MTU errors, because a connection hangs without them. CPUs that race may spend the
 * same credit. */
__noinline bool spend_copies(struct __sk_buff *ctx, const struct packet *packet, __u32 copies)
{
	__u32 index = SHARED_BUDGET_ERROR_COPIES, cost = copies * ticks_per_second, credit, reserve;
	struct event_budget *budget = bpf_map_lookup_elem(&cilia_event_budgets, &index);

	if (!budget || !packet)
		return false;
	reserve = is_mtu_error(ctx, packet) ? 0 : error_copy_rate * ticks_per_second / 2;
	refill(budget, coarse_now(), error_copy_rate, error_copy_rate);
	credit = *(volatile __u32 *)&budget->credit;
	if (credit < cost + reserve)
		return false;
	budget->credit = credit - cost;
	return true;
}

/* Send a copy of the error to the entry node with this index, or note the node as unresolved. */
__noinline int send_error_copy(struct __sk_buff *ctx, struct error_copies *copies, __u32 index)
{
	const struct entry_node *node = bpf_map_lookup_elem(&cilia_entry_nodes, &index);
	const struct device *device;
	struct nat_key ends = {};
	struct hop hop = {};

	if (!node || !copies)
		return 0;
	ends.remote = copies->family == 6 ? node->ipv6 : node->ipv4;
	if (is_no_address(&ends.remote))
		return 0;
	node_address(copies->family, &ends.local);
	lookup_route(ctx, &hop, &ends, 0);
	device = lookup_device(hop.ifindex);
	if (!device)
		return 0;
	if (hop.is_resolved || device->is_l3) {
		copies->sent +=
		    !readdress_error(ctx, min_l4_offset(copies->family), false, &ends.remote) &&
		    !bpf_skb_store_bytes(ctx, 0, hop.macs, sizeof(hop.macs), 0) &&
		    !bpf_clone_redirect(ctx, hop.ifindex, 0);
	} else if (bpf_get_prandom_u32() % ++copies->unresolved == 0) {
		copies->waiting = ends.remote;
		copies->waiting_ifindex = hop.ifindex;
	}
	return 0;
}

/* Send copies of an error about an unknown flow of a frontend. If there are too many entry nodes,
 * each error goes to a random range of them. */
__noinline enum stage stage_copy_error(struct __sk_buff *ctx, struct pipeline *state)
{
	__u32 zero = 0, total, wanted, first;
	const struct entry_node *head = bpf_map_lookup_elem(&cilia_entry_nodes, &zero);
	struct error_copies copies = {};
	struct packet *packet;

	if (!state)
		return STAGE_DONE;
	if (state->is_error_copy) /* no drop is reported, because most copies end here */
		return done(state, TC_ACT_SHOT);
	packet = &state->packet;
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	total = head ? head->total : 0;
	wanted = total < MAX_ERROR_COPIES ? total : MAX_ERROR_COPIES;
	if (!total || ctx->len > ETH_HLEN + MAX_ERROR_BYTES ||
	    packet->offset != min_l4_offset(packet->family) ||
	    !is_public_address(&packet->destination) || is_node_address(&packet->destination) ||
	    !spend_copies(ctx, packet, wanted) || set_error_source(ctx, packet))
		return conclude(ctx, state, -DROP_CT_INVALID);
	copies.family = packet->family;
	ctx->mark = MARK_RELAYED;
	first = bpf_get_prandom_u32() % total;
	for (__u32 i = 0; i < MAX_ERROR_COPIES && i < total; i++)
		send_error_copy(ctx, &copies, (first + i) % total);
	if (copies.unresolved &&
	    !readdress_error(ctx, min_l4_offset(copies.family), false, &copies.waiting))
		return conclude(ctx, state, bpf_redirect_neigh(copies.waiting_ifindex, NULL, 0, 0));
	return copies.sent ? done(state, forwarded(ctx, packet, TC_ACT_SHOT))
			   : conclude(ctx, state, -DROP_CT_INVALID);
}

/* Return true if the ICMP header of an error directly follows a minimal IP header. */
static __always_inline bool has_minimal_header(struct __sk_buff *ctx, __u32 family)
{
	const void *frame = frame_bytes(ctx, ETH_HLEN + sizeof(struct ipv6hdr));
	const struct ipv6hdr *ipv6 = frame + ETH_HLEN;
	const struct iphdr *ip = frame + ETH_HLEN;

	return frame && (family == 6 ? ipv6->nexthdr == IPPROTO_ICMP6 : ip->ihl == sizeof(*ip) / 4);
}

/* Give another node's copy of an error the frontend's address again; returns false if the error is
 * not such a copy. */
__noinline bool restore_error(struct __sk_buff *ctx, const struct packet *packet)
{
	struct rewrite quoted = {};
	struct ipcache_info sender;
	__u32 icmp;

	if (!packet || ctx->pkt_type != PACKET_HOST || is_for_vlan(ctx) ||
	    !is_node_address(&packet->destination) || !has_minimal_header(ctx, packet->family))
		return false;
	lookup_tunnel_node(&packet->source, &sender);
	icmp = min_l4_offset(packet->family);
	quoted.is_ipv6 = packet->family == 6;
	return is_remote_node(sender.identity) &&
	       !load_address(ctx, &quoted, icmp + sizeof(struct icmp_echo), true) &&
	       is_public_address(&quoted.from) && !readdress_error(ctx, icmp, false, &quoted.from);
}

/* Parse a refused packet again if it is another node's copy of an ICMP error. The parser refuses a
 * copy because its destination is not the quoted source. This function is not a stage, because the
 * parser already uses the maximum call depth. */
static __always_inline void accept_error_copy(struct __sk_buff *ctx, struct pipeline *state)
{
	if (state->parse_verdict != -DROP_CT_INVALID || !restore_error(ctx, &state->packet))
		return;
	__builtin_memset(&state->packet, 0, sizeof(state->packet));
	state->packet.hook = HOOK_FROM_UPLINK;
	state->is_error_copy = true;
	state->parse_verdict = parse(ctx, &state->packet);
}
