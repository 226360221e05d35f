/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Recognition of tunnel traffic, and the tunnel key of a packet that arrived through VXLAN. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/udp.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/lookup/cilium.h"
#include "lib/lookup/encrypted.h"
#include "lib/parse/cursor.h"
#include "lib/parse/ipv4.h"
#include "maps/identity.h"

/* Return true if a packet is addressed to the VXLAN port. Nodes trust packets on this port as
 * coming from other nodes. */
static __always_inline bool is_to_tunnel(const struct packet *packet)
{
	return packet->protocol == IPPROTO_UDP &&
	       packet->destination_port == bpf_htons(tunnel_port);
}

struct udp_headers {
	struct iphdr ip;
	struct udphdr udp;
};

/* Return the headers of a whole UDP packet over IPv4 without options, or NULL. `link_bytes` is the
 * constant ETH_HLEN, or 0 on a device without Ethernet headers. */
static __always_inline const struct udp_headers *plain_udp(struct __sk_buff *ctx, __u32 link_bytes)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, link_bytes + sizeof(struct udp_headers));
	const struct iphdr *ip = (const void *)ethernet + link_bytes;

	if (!ethernet || (link_bytes ? ethernet->h_proto : ctx->protocol) != bpf_htons(ETH_P_IP) ||
	    *(const __u8 *)ip != IPV4_NO_OPTIONS || ip->protocol != IPPROTO_UDP ||
	    ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		return NULL;
	return (const void *)ip;
}

/* Return true if a packet at an uplink is VXLAN traffic, which the kernel and the programs on the
 * VXLAN device handle. Pods cannot send such packets (see is_to_tunnel()). A packet with IP options
 * or a fragment is not recognised here, and goes through the parser like any other packet. */
static __always_inline bool is_tunnel_packet(struct __sk_buff *ctx, __u32 link_bytes)
{
	const struct udp_headers *outer = plain_udp(ctx, link_bytes);

	return overlay_ifindex && outer && outer->udp.dest == bpf_htons(tunnel_port);
}

/* Return true if a packet at an uplink is from or for this node's WireGuard sockets. */
static __always_inline bool is_wireguard_packet(struct __sk_buff *ctx, __u32 link_bytes,
						bool is_leaving)
{
	const struct udp_headers *outer = plain_udp(ctx, link_bytes);

	return outer && (is_leaving ? outer->ip.saddr : outer->ip.daddr) == node_ipv4 &&
	       is_wireguard_port(is_leaving ? outer->udp.source : outer->udp.dest);
}

/* Return true if a packet is IP in IP, IPv6 in IP or GRE. A host with such a tunnel device would
 * decapsulate it. */
static __always_inline bool is_ip_tunnel(const struct packet *packet)
{
	return packet->protocol == IPPROTO_IPIP || packet->protocol == IPPROTO_IPV6 ||
	       packet->protocol == IPPROTO_GRE;
}

/* Sender of a packet, according to its tunnel key. */
struct tunnel_source {
	__u32 identity; /* 0: the packet did not arrive through the tunnel */
	__be32 node;
} __attribute__((aligned(8))); /* without this, clang copies the struct byte by byte */

/* Return the sender of a packet from its tunnel key. IDENTITY_HOST becomes IDENTITY_REMOTE_NODE,
 * because a host that sends through the tunnel is always another node. */
static __always_inline struct tunnel_source read_tunnel(struct __sk_buff *ctx)
{
	struct bpf_tunnel_key key = {};

	if (bpf_skb_get_tunnel_key(ctx, &key, sizeof(key), 0) || !key.tunnel_id)
		return (struct tunnel_source){};
	if (has_cilium_nodes && runs_cilium(bpf_htonl(key.remote_ipv4)))
		key.tunnel_id = identity_from_cilium(ctx, key.tunnel_id);
	return (struct tunnel_source){key.tunnel_id == IDENTITY_HOST ? IDENTITY_REMOTE_NODE
								     : key.tunnel_id,
				      bpf_htonl(key.remote_ipv4)};
}

/* Copy the tunnel key of a frame into `packet`; returns false if the frame has none. */
__noinline bool parse_tunnel(struct __sk_buff *ctx, struct packet *packet)
{
	struct tunnel_source source = read_tunnel(ctx);

	if (packet) {
		packet->identity = source.identity;
		packet->tunnel = source.node;
	}
	return source.identity;
}
