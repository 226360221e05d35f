/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* A gateway's two directions: from a pod to the world, and back. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/egress_nat/peers.h"
#include "lib/egress_nat/ports.h"
#include "lib/emit/reject.h"
#include "lib/emit/rewrite.h"
#include "lib/emit/route.h"
#include "lib/nat/masquerade.h"
#include "lib/nodeport/frame.h"

#define ICMP6_TIME_EXCEEDED 3
#define QUOTED_L4_BYTES     48

/* A result that is neither a TC action nor a drop reason. */
#define NO_MAPPING 0x100

/* Load the mapping of a pod's packet into the context; returns 0, NO_MAPPING or a verdict. */
__noinline int find_client(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	struct egress_mapping *mapping;
	const struct nat_key *reply;
	const struct packet *packet;
	struct nat_key key;

	if (!group)
		return -DROP_NO_EGRESS_IP;
	packet = &nat->packet;
	if (has_lb_option(ctx, packet)) /* other nodes would trust it, from this node's address */
		return -DROP_ENCAP_PROHIBITED;
	nat->exit = *exit_for(group, &packet->source);
	nat_key_of(packet, &key);
	reply = bpf_map_lookup_elem(&cilia_egress_clients, &key);
	if (!reply)
		return NO_MAPPING;
	key.local = nat->exit.address;
	key.local_port = reply->local_port;
	key.is_reply = 1;
	mapping = bpf_map_lookup_elem(&cilia_egress_ports, &key);
	if (!mapping || !has_client(mapping, &packet->source, packet->source_port) ||
	    (mapping->node != packet->tunnel && mapping->node != node_at(packet->tunnel)))
		return NO_MAPPING;
	if (mapping->group != nat->group)
		mapping->group = nat->group;
	nat->record.reply = key;
	track_mapping(nat, mapping, false);
	return 0;
}

/* Check a pod's packet that has no mapping, and describe a new one; returns 0 or a verdict. */
__noinline int admit_client(struct egress_nat_context *nat)
{
	const struct egress_nat_group *group = nat ? served_group(nat->group) : NULL;
	const struct packet *packet;
	__be32 node;

	if (!group)
		return -DROP_NO_EGRESS_IP;
	packet = &nat->packet;
	node = node_at(packet->tunnel);
	if (!node || node != node_of_pod(&packet->source))
		return -DROP_UNKNOWN_SENDER;
	/* find_client() may have read an entry that the agent was reusing for another group. */
	if (!nat->exit.is_ready ||
	    !is_same_address(&nat->exit.address, &exit_for(group, &packet->source)->address))
		return -DROP_NO_EGRESS_IP;
	if (!can_masquerade(packet))
		return -DROP_NAT_PROTOCOL;
	if (packet->is_error || packet->fragment == FRAGMENT_LATER || is_icmp_reply(packet))
		return -DROP_CT_INVALID;
	begin_record(nat, node);
	if (packet->protocol == IPPROTO_TCP && !is_syn(packet))
		return -DROP_CT_MIDWAY;
	nat->record.mapping.is_reserved = is_own_address(&nat->exit.address);
	nat->is_copy_due = true;
	return check_node_share(node);
}

/* Return true if the host's IPsec policies cover the packets from a mapping's address. */
__noinline bool needs_ipsec(const struct nat_key *reply)
{
	struct egress_ipsec_key key = {.prefixlen = 2 * 8 * sizeof(struct address)};

	if (!reply)
		return true;
	key.source = reply->local;
	key.destination = reply->remote;
	return bpf_map_lookup_elem(&cilia_egress_ipsec, &key);
}

/* Find the route from the egress address to the server, for a packet of `bytes`; returns 0 or a
 * verdict. Replies are translated only on uplinks, except Cilia's WireGuard devices. */
__noinline int route_to_server(struct __sk_buff *ctx, struct egress_nat_context *nat, __u32 bytes)
{
	const struct nat_key *reply;
	const struct device *device;
	struct route *route;

	if (!nat)
		return -DROP_INVALID_PACKET;
	route = &nat->route;
	reply = &nat->record.reply;
	if (has_unchecked_ipsec(ctx) || (unlikely(nat->exit.has_ipsec) && needs_ipsec(reply)))
		return -DROP_NO_EGRESS_IP;
	copy_address(&route->source, &reply->local);
	copy_address(&route->destination, &reply->remote);
	route->source_port = reply->local_port;
	route->destination_port = reply->remote_port;
	route->from_ifindex = nat->exit.ifindex;
	route->bytes = bytes;
	/* With BPF_FIB_LOOKUP_OUTPUT, IPv6 ignores source rules and does not prefer the device. */
	if (!nat->exit.is_bound || !is_ipv4(&reply->local) ||
	    !find_route(ctx, route, reply->protocol, BPF_FIB_LOOKUP_OUTPUT))
		find_route(ctx, route, reply->protocol, 0);
	if (route->status == ROUTE_TOO_BIG)
		return -DROP_TOO_BIG;
	if (!has_device(route) || route->role < DEVICE_UPLINK)
		return -DROP_NO_EGRESS_IP;
	device = has_l3_devices ? lookup_device(route->fib.ifindex) : NULL;
	return device && device->is_l3 == L3_WIREGUARD ? -DROP_NO_EGRESS_IP : 0;
}

/* Send a frame to an uplink without Ethernet headers; returns a TC action.
 *
 * An xfrm interface would take the frame's tunnel key for its route, and drop the packet. Only a
 * redirect to an ingress removes the key, so the frame passes egress_overlay once more. */
__noinline int send_to_l3_device(struct __sk_buff *ctx, __u32 ifindex)
{
	int verdict = send_egress_frame(ctx, EGRESS_FRAME_TRANSLATED, ifindex, node_ipv4);

	return verdict < 0 ? TC_ACT_SHOT : verdict;
}

/* Complete send_to_l3_device(); returns a TC action. The redirect removes the Ethernet header. */
static __always_inline int receive_translated(struct __sk_buff *ctx,
					      const struct egress_nat_context *nat)
{
	if (nat->packet.tunnel != node_ipv4 || ctx->tc_index != EGRESS_WIRE_LOCAL_INDEX)
		return TC_ACT_SHOT;
	ctx->mark = MARK_RELAYED;
	ctx->tc_index = 0;
	return bpf_redirect(nat->group, 0);
}

/* Send a frame along the context's route; returns a TC action. The mark makes to_uplink skip it.
 * The neighbour is always given, because before Linux 6.18 the helper otherwise leaks the tunnel
 * key. */
static __always_inline int send_to_server(struct __sk_buff *ctx,
					  const struct egress_nat_context *nat)
{
	const struct fib_lookup *fib = &nat->route.fib;
	const struct device *device = has_l3_devices ? lookup_device(fib->ifindex) : NULL;
	struct bpf_redir_neigh neighbour = {.nh_family = fib->family};

	if (device && device->is_l3)
		return send_to_l3_device(ctx, fib->ifindex);
	*(struct address *)neighbour.ipv6_nh = fib->destination;
	ctx->mark = MARK_RELAYED;
	ctx->tc_index = 0;
	return bpf_redirect_neigh(fib->ifindex, &neighbour, sizeof(neighbour), 0);
}

/* Translate and send a pod's packet whose mapping is in the context; returns a verdict. */
__noinline int forward_to_server(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	const struct nat_key *reply;
	int verdict;

	if (!nat)
		return -DROP_INVALID_PACKET;
	reply = &nat->record.reply;
	track_fragment(ctx, &nat->packet);
	if (unlikely(nat->is_copy_due))
		send_copies(ctx, nat, 0);
	verdict = route_to_server(ctx, nat, wire_bytes(ctx, &nat->packet));
	if (verdict)
		return verdict;
	if (!decrement_ttl(ctx, nat->packet.family))
		return -DROP_TTL_EXCEEDED;
	return rewrite_end(ctx, &nat->packet, true, &reply->local, reply->local_port)
		   ?: send_to_server(ctx, nat);
}

/* Load the mapping of a reply into the context; returns false if there is none. The node's own
 * sockets have priority, as they have over masquerading. */
__noinline bool find_reply(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	struct egress_mapping *mapping;
	struct nat_key *reply;

	if (!nat || is_syn(&nat->packet))
		return false;
	reply = &nat->record.reply;
	reply_key_of(&nat->packet, reply);
	mapping = lookup_egress_mapping(reply);
	if (!mapping)
		return false;
	if (mapping->is_reserved &&
	    (is_reservation_lost(reply) ||
	     (nat->packet.tcp_flags & TCP_SYN && socket_of(ctx, reply) == SOCKET_CONNECTED))) {
		remove_egress_mapping(reply);
		return false;
	}
	nat->group = mapping->group;
	track_mapping(nat, mapping, true);
	return true;
}

__noinline int send_to_pod(struct __sk_buff *ctx, const struct egress_nat_context *nat)
{
	return nat ? send_egress_frame(ctx, EGRESS_FRAME_REPLY, nat->group,
				       nat->record.mapping.node)
		   : -DROP_INVALID_PACKET;
}

/* Translate and send a reply whose mapping is in the context; returns a verdict. */
__noinline int forward_to_pod(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	const struct egress_mapping *mapping;
	int verdict;

	if (!nat)
		return -DROP_INVALID_PACKET;
	mapping = &nat->record.mapping;
	track_fragment(ctx, &nat->packet);
	if (mapping->node != node_ipv4 && is_too_big(ctx, &nat->packet))
		return -DROP_TOO_BIG;
	verdict = rewrite_end(ctx, &nat->packet, false, &mapping->pod, mapping->pod_port);
	if (verdict)
		return verdict;
	if (unlikely(nat->is_copy_due))
		send_copies(ctx, nat, COPY_OF_REPLY);
	return send_to_pod(ctx, nat);
}

/* Prepare a TCP or UDP packet for being quoted; returns non-zero on failure.
 *
 * After GRO, a device will still replace the packet's checksum f with -(f + sum of the rest). That
 * would spoil the ICMP checksum, so f becomes -sum / 2, which the device leaves as it is. */
__noinline int settle_checksum(struct __sk_buff *ctx, const struct packet *packet)
{
	__u16 quoted[QUOTED_L4_BYTES / 2] __attribute__((aligned(4))) = {}, sum = 0;
	__u32 field;

	if (!packet || !can_rewrite_in_place(packet))
		return 0;
	field = checksum_offset(packet->protocol, packet->offset);
	if (bpf_skb_change_tail(ctx, packet->offset + sizeof(quoted), 0) ||
	    bpf_skb_store_bytes(ctx, field, &sum, sizeof(sum), 0) ||
	    bpf_skb_load_bytes(ctx, packet->offset, quoted, sizeof(quoted)))
		return -1;
	sum = checksum(quoted, sizeof(quoted));
	sum = sum >> 1 | sum << 15;
	return bpf_skb_store_bytes(ctx, field, &sum, sizeof(sum), 0);
}

/* Rewrite an untranslated packet into an ICMP error from the egress address: "packet too big", or
 * "time exceeded" if `mtu` is 0. Returns true if the frame now has the error. */
__noinline bool write_gateway_error(struct __sk_buff *ctx, const struct egress_nat_context *nat,
				    __u32 mtu)
{
	struct icmp_error error = {};

	if (!nat || nat->packet.is_error || nat->packet.fragment == FRAGMENT_LATER)
		return false;
	if (mtu)
		error = too_big_error(&nat->packet, mtu);
	else
		error.type = nat->packet.family == 6 ? ICMP6_TIME_EXCEEDED : ICMP_TIME_EXCEEDED;
	return !settle_checksum(ctx, &nat->packet) &&
	       !write_error(ctx, &nat->packet, &nat->record.reply.local, &error);
}

/* Tell a pod why its packet was dropped, if the reason has a response; returns a TC action. */
__noinline int respond_to_pod(struct __sk_buff *ctx, const struct egress_nat_context *nat,
			      int verdict)
{
	bool has_response = false;

	if (!nat)
		return TC_ACT_SHOT;
	if (verdict == -DROP_CT_MIDWAY)
		has_response = reject(ctx, &nat->packet);
	else if (verdict == -DROP_TOO_BIG)
		has_response = write_gateway_error(ctx, nat, nat->route.fib.bytes);
	else if (verdict == -DROP_TTL_EXCEEDED)
		has_response = write_gateway_error(ctx, nat, 0);
	return has_response && send_to_pod(ctx, nat) == TC_ACT_REDIRECT ? TC_ACT_REDIRECT
									: TC_ACT_SHOT;
}

/* Tell a server that its packet does not fit into the tunnel; returns a TC action. */
__noinline int respond_to_server(struct __sk_buff *ctx, struct egress_nat_context *nat)
{
	if (!nat)
		return TC_ACT_SHOT;
	nat->exit.ifindex = ctx->ifindex;
	nat->exit.is_bound = true;
	nat->exit.has_ipsec = true; /* a reply does not load its group's exit */
	if (route_to_server(ctx, nat, 1) || !write_gateway_error(ctx, nat, overlay_mtu))
		return TC_ACT_SHOT;
	return send_to_server(ctx, nat);
}

/* Return the entry of cilia_egress_exits for a packet's destination, or -1 if it has none.
 * `link_bytes` is that of is_tunnel_packet(). */
static __always_inline __s64 lookup_exit(struct __sk_buff *ctx, __u32 link_bytes)
{
	const __u32 longest = link_bytes + sizeof(struct ipv6hdr);
	const __u32 *group;
	struct address address;
	const void *frame;

	pull(ctx, longest, longest);
	if (ctx->protocol == bpf_htons(ETH_P_IP)) {
		frame = frame_bytes(ctx, link_bytes + sizeof(struct iphdr));
		if (!frame)
			return -1;
		map_ipv4(&address, ((const struct iphdr *)(frame + link_bytes))->daddr);
	} else if (ctx->protocol == bpf_htons(ETH_P_IPV6)) {
		frame = frame_bytes(ctx, longest);
		if (!frame)
			return -1;
		address = *(const struct address *)(frame + longest - sizeof(address));
	} else {
		return -1;
	}
	group = bpf_map_lookup_elem(&cilia_egress_exits, &address);
	return group ? (__s64)*group : -1;
}

__noinline __s64 find_exit(struct __sk_buff *ctx)
{
	return lookup_exit(ctx, ETH_HLEN);
}

__noinline __s64 find_l3_exit(struct __sk_buff *ctx)
{
	return lookup_exit(ctx, 0);
}

/* Return true if the node has a use for a packet to a floating address that has no mapping. The
 * stack would send any other packet back to the router. */
__noinline bool is_for_this_node(const struct packet *packet)
{
	struct frontend_key frontend;

	if (!packet || is_neighbour_discovery(packet) || is_own_address(&packet->destination))
		return true;
	frontend = (struct frontend_key){packet->destination, packet->destination_port,
					 packet->protocol, true};
	return bpf_map_lookup_elem(&cilia_frontends, &frontend);
}
