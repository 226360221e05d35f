/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* XDP fast path: relays TCP and UDP packets of known external flows out of the device that they
 * arrived on.
 *
 * A packet gets the same treatment as in lib/nodeport/relay.h. These packets go on to TC unchanged:
 *
 * - packets with IP options or extension headers, fragments, and ICMP errors
 * - TCP segments with SYN, FIN or RST
 * - packets that exceed the MTU
 * - packets of unknown or tentative flows, and of flows not validated since the last change
 * - packets whose cached next hop is due for a new lookup
 * - packets that arrive through the tunnel */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/udp.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/base/config.h"
#include "lib/ct/entry.h"
#include "lib/emit/encap.h"
#include "lib/lookup/locate.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/option.h"
#include "lib/parse/ipv4.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/nat.h"

#define VXLAN_HAS_VNI     0x08000000
#define FIRST_TUNNEL_PORT 0xc000 /* RFC 7348, section 5 */

/* The VXLAN headers between the outer and the inner Ethernet header. */
struct tunnel_headers {
	struct iphdr ip;
	struct udphdr udp;
	__be32 flags;
	__be32 vni;
};

#define TUNNEL_BYTES (ETH_HLEN + sizeof(struct tunnel_headers))

struct xdp_packet {
	struct nat_key key;
	struct nat_key ends; /* the tuple that the packet is translated to */
	struct segment segment;
	__u32 bytes;       /* length, from the start of the IP header */
	__u32 frame_bytes; /* length of the frame, in all its buffers */
	__sum16 check;     /* TCP or UDP checksum */
} __attribute__((aligned(8)));

/* Return a pointer to `bytes` bytes at `offset` in the frame, or NULL if they are not in its first
 * buffer. */
static __always_inline void *xdp_bytes(struct xdp_md *ctx, __u32 offset, __u32 bytes)
{
	void *start = (void *)(long)ctx->data + offset;

	return start + bytes > (void *)(long)ctx->data_end ? NULL : start;
}

static __always_inline __u64 sum_of_addresses(const struct nat_key *key, __u32 family)
{
	return family == 6 ? sum_of(key, 2 * sizeof(struct address))
			   : (__u64)ipv4_of(&key->remote) + ipv4_of(&key->local);
}

static __always_inline bool parse_xdp_ip(const union ip_with_option *header, __u32 family,
					 struct xdp_packet *packet)
{
	const struct ipv6hdr *ipv6 = &header->ipv6.ip;
	const struct iphdr *ip = &header->ipv4.ip;

	if (family == 6) {
		packet->key.remote = *(const struct address *)&ipv6->saddr;
		packet->key.local = *(const struct address *)&ipv6->daddr;
		packet->key.protocol = ipv6->nexthdr;
		packet->bytes = sizeof(*ipv6) + bpf_ntohs(ipv6->payload_len);
		return ipv6->version == 6 && ipv6->hop_limit > 1 && !is_ipv4(&packet->key.local);
	}
	map_ipv4(&packet->key.remote, ip->saddr);
	map_ipv4(&packet->key.local, ip->daddr);
	packet->key.protocol = ip->protocol;
	packet->bytes = bpf_ntohs(ip->tot_len);
	return *(const __u8 *)ip == IPV4_NO_OPTIONS && ip->ttl > 1 &&
	       !(ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET)) &&
	       !fold_long(sum_of(ip, sizeof(*ip)));
}

/* Parse a packet; returns false if it is not eligible for the XDP fast path.
 *
 * A packet whose checksum field equals the sum of the pseudo-header is not eligible. A virtual
 * device has left that checksum for offload to complete, and after XDP_TX no device would complete
 * it. */
static __always_inline bool parse_xdp(struct xdp_md *ctx, __u32 family, struct xdp_packet *packet)
{
	const void *ip = xdp_bytes(ctx, ETH_HLEN, ip_bytes(family) + sizeof(struct udphdr));
	const struct l4_header *l4 = ip + ip_bytes(family);
	__u32 min = sizeof(struct udphdr);
	__u64 pseudo;

	if (!ip || !parse_xdp_ip(ip, family, packet))
		return false;
	packet->key.remote_port = l4->source_port;
	packet->key.local_port = l4->destination_port;
	packet->check = ((const struct udphdr *)l4)->check;
	if (packet->key.protocol != IPPROTO_UDP) {
		min = sizeof(*l4);
		if (packet->key.protocol != IPPROTO_TCP ||
		    (void *)(l4 + 1) > (void *)(long)ctx->data_end ||
		    l4->tcp_flags & TCP_CONTROL_FLAGS)
			return false;
		packet->segment = (struct segment){bpf_ntohl(l4->sequence),
						   bpf_ntohl(l4->acknowledged), l4->tcp_flags};
		packet->check = *(const __sum16 *)((const void *)l4 + TCP_CHECKSUM_OFFSET);
	}
	pseudo = sum_of_addresses(&packet->key, family) + bpf_htons(packet->key.protocol) +
		 bpf_htons(packet->bytes - ip_bytes(family));
	packet->frame_bytes = bpf_xdp_get_buff_len(ctx);
	return packet->bytes >= ip_bytes(family) + min &&
	       ETH_HLEN + packet->bytes <= packet->frame_bytes &&
	       packet->check != (__sum16)~fold_long(pseudo);
}

/* Write the new ports into the L4 header at `offset`, and update its checksum (RFC 1624). */
static __always_inline bool write_xdp_l4(struct xdp_md *ctx, __u32 offset, __u32 family,
					 const struct xdp_packet *packet)
{
	const struct nat_key *from = &packet->key, *to = &packet->ends;
	struct udphdr *udp = xdp_bytes(ctx, offset, sizeof(*udp));
	__u64 sum =
	    fold_long(sum_of_addresses(from, family) + from->remote_port + from->local_port);
	__sum16 check, *field = (void *)udp + TCP_CHECKSUM_OFFSET;

	if (!udp)
		return false;
	check = fold_long(sum + (__u16)~packet->check + sum_of_addresses(to, family) +
			  to->remote_port + to->local_port);
	udp->source = to->local_port;
	udp->dest = to->remote_port;
	if (from->protocol == IPPROTO_UDP) {
		if (packet->check)
			udp->check = check ? check : 0xffff;
	} else if ((void *)(field + 1) <= (void *)(long)ctx->data_end) {
		*field = check;
	}
	return true;
}

static __always_inline void write_xdp_ip(union ip_with_option *header, __u32 family,
					 const struct nat_key *ends)
{
	struct ipv6hdr *ipv6 = &header->ipv6.ip;
	struct iphdr *ip = &header->ipv4.ip;

	if (family == 6) {
		*(struct address *)&ipv6->saddr = ends->local;
		*(struct address *)&ipv6->daddr = ends->remote;
		ipv6->hop_limit--;
		return;
	}
	ip->saddr = ipv4_of(&ends->local);
	ip->daddr = ipv4_of(&ends->remote);
	ip->ttl--;
	resize_ipv4(ip, sizeof(*ip));
}

/* Rewrite a packet so that its IP header is at `offset`. If `with_option` is not NULL, insert the
 * LB option of that flow. The caller must have made space for the option before the IP header,
 * which is then moved into that space. */
static __always_inline bool write_xdp_packet(struct xdp_md *ctx, __u32 offset, __u32 family,
					     const struct xdp_packet *packet,
					     const struct external_flow *with_option)
{
	__u32 bytes = ip_bytes(family) + (with_option ? lb_option_bytes(family) : 0);
	__u32 *header = xdp_bytes(ctx, offset, bytes);

	if (!header)
		return false;
	for (__u32 i = 0; with_option && i < ip_bytes(family) / 4; i++)
		header[i] = header[i + lb_option_bytes(family) / 4];
	write_xdp_ip((void *)header, family, &packet->ends);
	if (with_option)
		write_lb_option((void *)header, family, with_option);
	return write_xdp_l4(ctx, offset + bytes, family, packet);
}

static __always_inline bool write_ethernet(struct xdp_md *ctx, __u32 offset, __u32 family,
					   const struct hop *hop)
{
	struct ethhdr *ethernet = xdp_bytes(ctx, offset, sizeof(*ethernet));

	if (!ethernet)
		return false;
	for (int i = 0; i < 3; i++)
		((__u32 *)ethernet)[i] = ((const __u32 *)hop->macs)[i];
	ethernet->h_proto = family == 6 ? bpf_htons(ETH_P_IPV6) : bpf_htons(ETH_P_IP);
	return true;
}

/* Write the outer headers that the VXLAN device would add. The caller must have made space for them
 * at the start of the frame. */
static __always_inline bool write_tunnel(struct xdp_md *ctx, const struct external_flow *flow)
{
	struct tunnel_headers *outer = xdp_bytes(ctx, ETH_HLEN, sizeof(*outer));
	__u16 bytes = bpf_xdp_get_buff_len(ctx) - ETH_HLEN;

	if (!outer)
		return false;
	*outer = (struct tunnel_headers){
	    .ip = {.version = 4,
		   .ihl = sizeof(outer->ip) / 4,
		   .tot_len = bpf_htons(bytes),
		   .id = bpf_get_prandom_u32(),
		   .ttl = TUNNEL_TTL,
		   .protocol = IPPROTO_UDP,
		   .saddr = node_ipv4,
		   .daddr = flow->tunnel},
	    .udp = {.source = bpf_htons(FIRST_TUNNEL_PORT | flow->number),
		    .dest = bpf_htons(tunnel_port),
		    .len = bpf_htons(bytes - sizeof(outer->ip))},
	    .flags = bpf_htonl(VXLAN_HAS_VNI),
	    .vni = bpf_htonl(IDENTITY_WORLD << 8),
	};
	resize_ipv4(&outer->ip, sizeof(outer->ip));
	return write_ethernet(ctx, 0, 4, &flow->to_backend);
}

/* Return true if XDP_TX can send a frame to `hop`. The cached route must be fresh, and must use the
 * device that the frame arrived on. The frame must be addressed to that device, and its new length
 * `bytes` must fit the MTU. */
static __always_inline bool can_use_xdp_tx(struct xdp_md *ctx, const struct hop *hop, __u32 bytes)
{
	const __u16 *to = xdp_bytes(ctx, 0, ETH_ALEN), *own = (const void *)hop->macs + ETH_ALEN;

	return to && to[0] == own[0] && to[1] == own[1] && to[2] == own[2] && is_route_fresh(hop) &&
	       hop->ifindex == ctx->ingress_ifindex && bytes <= (__u32)hop->mtu + ETH_HLEN;
}

static __always_inline int xdp_to_backend(struct xdp_md *ctx, __u32 family,
					  struct xdp_packet *packet, struct external_flow *flow)
{
	__u32 option = flow->is_to_pod && may_be_unknown(flow) ? lb_option_bytes(family) : 0;
	__u32 tunnel = flow->tunnel ? TUNNEL_BYTES : 0;

	if (flow->state & EXTERNAL_TENTATIVE ||
	    !is_stamp_valid(flow->stamp, read_change_counter(), 0) ||
	    !can_use_xdp_tx(ctx, &flow->to_backend, packet->frame_bytes + option))
		return XDP_PASS;
	if (tunnel + option && bpf_xdp_adjust_head(ctx, -(int)(tunnel + option)))
		return XDP_PASS;
	track_client_packet(flow, &packet->segment);
	if (option)
		node_address(family, &packet->ends.local);
	if (!write_xdp_packet(ctx, tunnel + ETH_HLEN, family, packet, option ? flow : NULL) ||
	    !write_ethernet(ctx, tunnel, family, &flow->to_backend) ||
	    (tunnel && !write_tunnel(ctx, flow)))
		return XDP_ABORTED;
	return XDP_TX;
}

/* Relay a packet if it is eligible; returns an XDP action. `family` must be a constant. */
static __always_inline int xdp_relay(struct xdp_md *ctx, __u32 family)
{
	struct xdp_packet packet = {};
	struct external_flow *flow;

	flow = parse_xdp(ctx, family, &packet) ? lookup_external(&packet.key) : NULL;
	if (!flow)
		return XDP_PASS;
	packet.ends = flow->inner;
	if (is_same_key(&flow->outer, &packet.key))
		return xdp_to_backend(ctx, family, &packet, flow);
	packet.ends = flow->outer;
	if (!is_same_key(&flow->inner, &packet.key) || flow->tunnel ||
	    !can_use_xdp_tx(ctx, &flow->to_client, packet.frame_bytes))
		return XDP_PASS;
	track_backend_packet(flow, &packet.segment);
	return write_xdp_packet(ctx, ETH_HLEN, family, &packet, NULL) &&
		       write_ethernet(ctx, 0, family, &flow->to_client)
		   ? XDP_TX
		   : XDP_ABORTED;
}
