/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Encapsulation by the VXLAN device: the sender's identity travels as the tunnel's key. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/udp.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/config.h"
#include "lib/cursor.h"
#include "lib/drop_reasons.h"
#include "lib/ipv4.h"
#include "lib/packet.h"
#include "lib/pmtu.h"
#include "maps/identity.h"

#define TUNNEL_TTL 64

/* Index of tc by which a packet tells the VXLAN device's egress that it has its key: to ask for
 * that costs a call. One that says so falsely is dropped by the device. */
#define KEYED_INDEX 0xc11a

/* Keys go whole, as Linux 6.1 has them: of any other size the kernel makes a copy. */
_Static_assert(sizeof(struct bpf_tunnel_key) == 44, "bpf_tunnel_key");

/* Tell whether a packet is for the tunnel's port, where nodes take packets for each other's. */
static __always_inline bool is_to_tunnel(const struct packet *packet)
{
	return packet->protocol == IPPROTO_UDP &&
	       packet->destination_port == bpf_htons(tunnel_port);
}

/* Tell whether a frame at an uplink is one of the tunnel, which the kernel and the programs at the
 * tunnel's device take care of. Pods send none (see is_to_tunnel). One with options or in fragments
 * isn't known by this; it is read as any other. */
static __always_inline bool is_tunnel_frame(struct __sk_buff *ctx)
{
	const struct ethhdr *ethernet =
	    frame_bytes(ctx, sizeof(*ethernet) + sizeof(struct iphdr) + sizeof(struct udphdr));
	const struct iphdr *ip = (const void *)(ethernet + 1);
	const struct udphdr *udp = (const void *)(ip + 1);

	return overlay_ifindex && ethernet && ethernet->h_proto == bpf_htons(ETH_P_IP) &&
	       *(const __u8 *)ip == IPV4_PLAIN && ip->protocol == IPPROTO_UDP &&
	       !(ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET)) &&
	       udp->dest == bpf_htons(tunnel_port);
}

/* Tell whether a packet carries another that a host with such a tunnel would take out of it. */
static __always_inline bool is_wrapping(const struct packet *packet)
{
	return packet->protocol == IPPROTO_IPIP || packet->protocol == IPPROTO_IPV6 ||
	       packet->protocol == IPPROTO_GRE;
}

/* Have the VXLAN device send a packet to a node; returns 0 or a verdict. It leaves from the address
 * that the stack chooses: while a node moves from one address to another, others know the former.
 */
static __always_inline int set_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	struct bpf_tunnel_key key = {
	    .tunnel_id = identity,
	    .remote_ipv4 = bpf_ntohl(node),
	    .tunnel_ttl = TUNNEL_TTL,
	};

	return bpf_skb_set_tunnel_key(ctx, &key, sizeof(key), BPF_F_ZERO_CSUM_TX) ? -DROP_NO_OVERLAY
										  : 0;
}

/* Send a packet that fits to a node through the tunnel; returns a verdict. */
static __always_inline int send_by_tunnel(struct __sk_buff *ctx, __u32 identity, __be32 node)
{
	if (!overlay_ifindex || set_tunnel(ctx, identity, node))
		return -DROP_NO_OVERLAY;
	ctx->tc_index = KEYED_INDEX;
	return bpf_redirect(overlay_ifindex, 0);
}

/* Send a packet to a node through the tunnel; returns a verdict. A function of its own for the room
 * that the key takes on the stack. */
static __noinline __attribute__((unused)) int
encapsulate(struct __sk_buff *ctx, const struct packet *packet, __u32 identity, __be32 node)
{
	return is_too_big(ctx, packet) ? -DROP_TOO_BIG : send_by_tunnel(ctx, identity, node);
}

/* Sender of a packet, as the tunnel's key has it. */
struct sender {
	__u32 identity; /* 0: it doesn't come by the tunnel */
	__be32 node;
};

/* Read who sent a packet. A host that sends through the tunnel is another node's, and not ours,
 * whatever it calls itself. */
static __always_inline struct sender read_tunnel(struct __sk_buff *ctx)
{
	struct bpf_tunnel_key key = {};

	if (bpf_skb_get_tunnel_key(ctx, &key, sizeof(key), 0) || !key.tunnel_id)
		return (struct sender){};
	return (struct sender){key.tunnel_id == IDENTITY_HOST ? IDENTITY_REMOTE_NODE
							      : key.tunnel_id,
			       bpf_htonl(key.remote_ipv4)};
}
