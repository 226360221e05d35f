/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Stages next to the host's stack. They check the source of packets from an uplink, pass packets
 * for the node to the stack, and set the tunnel key of packets that the stack sends to remote
 * pods. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/ct/host_nat.h"
#include "lib/emit/encap.h"
#include "lib/emit/ndp.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/nodeport/adopt.h"
#include "lib/nodeport/frame.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/icmp.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/forwarded.h"
#include "lib/policy/pod_to_node.h"
#include "maps/device.h"
#include "maps/identity.h"

/* Check that a packet can come from outside the node; returns 0 or a verdict.
 *
 * Its source must not be an address of this node, because policy trusts the host, and the IPv6
 * stack does not check this. Neighbour discovery is exempt, for duplicate address detection.
 * Neither address may be loopback, which route_localnet would expose. On a container bridge,
 * br_netfilter has already restored the destination of replies to connections from localhost. The
 * loopback device is itself an uplink if it has the node's address, and its packets are the node's
 * own. */
static __always_inline int check_origin(struct __sk_buff *ctx, const struct packet *packet)
{
	if (!packet->family || is_neighbour_discovery(packet) || ctx->ifindex == LOOPBACK_IFINDEX)
		return 0;
	if (is_loopback(&packet->source) ||
	    (is_loopback(&packet->destination) && device_role(ctx->ifindex) != DEVICE_BRIDGE))
		return -DROP_MARTIAN;
	return host_address_of(&packet->source) ? -DROP_OWN_SOURCE : 0;
}

/* Check the source of a packet from an uplink, and accept its LB option if it has one. */
__noinline enum stage stage_origin(struct __sk_buff *ctx, struct pipeline *state)
{
	int verdict;

	if (!state)
		return STAGE_DONE;
	clear_from_pod(ctx); /* a container on a local bridge could have set it */
	verdict = check_origin(ctx, &state->packet);
	if (!verdict && is_for_vlan(ctx))
		return done(state, TC_ACT_UNSPEC);
	if (!verdict && has_lb_option(ctx, &state->packet)) {
		state->had_lb_option = true;
		verdict =
		    state->parse_verdict ?: accept_lb_option(ctx, &state->packet, &state->nodeport);
	}
	if (verdict)
		return conclude(ctx, state, verdict);
	return state->parse_verdict ? STAGE_HOST : STAGE_NODEPORT;
}

/* Leave a packet that is for no pod and no frontend to the host's stack, after the programs that
 * others have attached. A packet for another port of a service's address is dropped, because the
 * stack would route it back until its TTL expires. Neighbour solicitations for such an address
 * pass, because the agent answers them. */
__noinline enum stage stage_host(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	if (ctx->pkt_type != PACKET_HOST || is_node_address(&packet->destination) ||
	    !is_public_address(&packet->destination) || is_own_address(&packet->destination) ||
	    is_from_neighbour(ctx, packet))
		return done(state, TC_ACT_UNSPEC);
	if (state->parse_verdict == -DROP_FRAGMENT_UNKNOWN)
		return conclude(ctx, state, state->parse_verdict);
	return conclude(ctx, state, -DROP_NO_FRONTEND);
}

/* Set the tunnel key of a packet from the host's stack; returns 0 or a verdict.
 *
 * The source MAC address is replaced. udev derives a device's address from the machine ID, so the
 * VXLAN device of a cloned node has the same address, and would drop the packet as its own. */
static __always_inline int tunnel_from_host(struct __sk_buff *ctx, const struct packet *packet)
{
	__u8 mac[ETH_ALEN] __attribute__((aligned(4)));
	struct location source = {.identity = IDENTITY_HOST}, destination = {};
	bool is_from_pod = is_forwarded_for_pod(ctx, packet);

	/* With native routing, a verdict must not depend on whether encryption uses the tunnel. */
	if (!is_native && !is_from_pod && is_forwarded_by_stack(ctx, packet))
		write_forwarded_mac(mac);
	else
		write_gateway_mac(mac);
	/* A direct write would make the kernel unclone every packet that to_overlay sees. */
	if (bpf_skb_store_bytes(ctx, offsetof(struct ethhdr, h_source), mac, sizeof(mac), 0))
		return -DROP_INVALID_PACKET;
	if (is_from_pod ? !locate_local(&packet->source, &source)
			: !is_own_address(&packet->source))
		return -DROP_INVALID_SOURCE;
	locate(&packet->destination, &destination);
	if (!destination.tunnel)
		return destination.has_no_node ? -DROP_NO_REMOTE_NODE : -DROP_NO_ENDPOINT;
	return set_tunnel(ctx, source.identity, destination.tunnel);
}

/* At an uplink, send a packet from this node's gateway to another node through the tunnel; returns
 * a verdict, or 0 for other packets. Nodes call remote gateways from their own address, and their
 * rp_filter expects the reply in the tunnel. Under encryption, it must not leave in clear. */
__noinline int tunnel_from_gateway(struct __sk_buff *ctx, const struct packet *packet)
{
	__be32 node;

	if (!packet || !packet->family || !is_gateway(&packet->source))
		return 0;
	node = tunnel_to_node(&packet->destination);
	return node ? send_by_tunnel(ctx, IDENTITY_HOST, node) : 0;
}

/* Send a packet from the host's stack to the node of its destination. */
__noinline enum stage stage_host_to_tunnel(struct __sk_buff *ctx, struct pipeline *state)
{
	int verdict;

	if (!state)
		return STAGE_DONE;
	verdict = state->parse_verdict ?: tunnel_from_host(ctx, &state->packet);
	if (!verdict)
		track_fragment(ctx, &state->packet);
	return conclude(ctx, state, verdict);
}
