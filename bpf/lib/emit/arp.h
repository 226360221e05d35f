/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* ARP (RFC 826). The gateway is a pod's only neighbour, so a request for it is rewritten in place
 * into the reply. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/emit/pod_mac.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "maps/address.h"
#include "maps/endpoint.h"

#define ARP_ETHERNET 1
#define ARP_REQUEST  1
#define ARP_REPLY    2

/* ARP frame for Ethernet and IPv4. It is defined here because linux/if_arp.h needs a C library. */
struct arp_ipv4 {
	struct ethhdr ethernet;
	__be16 hardware;
	__be16 protocol;
	__u8 hardware_bytes;
	__u8 protocol_bytes;
	__be16 operation;
	__u8 sender_mac[ETH_ALEN];
	__be32 sender;
	__u8 target_mac[ETH_ALEN];
	__be32 target;
} __attribute__((packed));

_Static_assert(sizeof(struct arp_ipv4) == 42, "arp_ipv4");

static __always_inline bool is_ipv4_over_ethernet(const struct arp_ipv4 *arp)
{
	return arp->hardware == bpf_htons(ARP_ETHERNET) && arp->protocol == bpf_htons(ETH_P_IP);
}

static __always_inline void turn_into_reply(struct arp_ipv4 *arp)
{
	__be32 target = arp->target;

	__builtin_memcpy(arp->ethernet.h_dest, arp->sender_mac, ETH_ALEN);
	write_gateway_mac(arp->ethernet.h_source);
	arp->operation = bpf_htons(ARP_REPLY);
	__builtin_memcpy(arp->target_mac, arp->sender_mac, ETH_ALEN);
	arp->target = arp->sender;
	write_gateway_mac(arp->sender_mac);
	arp->sender = target;
}

/* Learn the MAC address of an ARP frame's sender; returns 0 or a verdict. */
static __noinline int learn_from_arp(struct __sk_buff *ctx)
{
	const struct arp_ipv4 *arp = frame_bytes(ctx, sizeof(*arp));
	__u8 mac[ETH_ALEN] __attribute__((aligned(4)));
	struct address sender;

	if (!arp || !is_ipv4_over_ethernet(arp) ||
	    (arp->operation != bpf_htons(ARP_REQUEST) && arp->operation != bpf_htons(ARP_REPLY)))
		return -DROP_INVALID_PACKET;
	map_ipv4(&sender, arp->sender);
	__builtin_memcpy(mac, arp->sender_mac, ETH_ALEN);
	return learn_mac(ctx, &sender, mac);
}

/* Pass a pod's ARP reply or announcement to the host if it has the pod's own IP and MAC addresses;
 * returns a verdict. */
static __noinline int handle_arp_reply(struct __sk_buff *ctx)
{
	struct arp_ipv4 *arp = frame_bytes(ctx, sizeof(*arp));
	struct location pod = {};
	struct address sender;

	if (!arp)
		return -DROP_INVALID_PACKET;
	map_ipv4(&sender, arp->sender);
	if (!locate_local(&sender, &pod) || pod.ifindex != ctx->ifindex)
		return -DROP_INVALID_SOURCE;
	for (int i = 0; i < ETH_ALEN; i++)
		if (arp->sender_mac[i] != pod.mac[i])
			return -DROP_INVALID_MAC;
	return TC_ACT_OK;
}

/* Return true if an ARP request's sender gets the gateway's MAC address for every target. Docker
 * gives a container an on-link subnet, and needs another gateway address for each of its links. */
static __noinline bool has_proxy_arp(struct __sk_buff *ctx, __be32 sender)
{
	const struct endpoint *pod;
	struct endpoint_key key;

	map_ipv4(&key.address, sender);
	pod = bpf_map_lookup_elem(&cilia_endpoints, &key);
	return pod && pod->ifindex == ctx->ifindex && pod->flags & ENDPOINT_PROXY_ARP;
}

/* Reply to a pod's ARP request for the gateway, or check the pod's own ARP reply and pass it to the
 * host; returns a verdict. */
static __always_inline int handle_arp(struct __sk_buff *ctx)
{
	int verdict = learn_from_arp(ctx);
	struct arp_ipv4 *arp = frame_bytes(ctx, sizeof(*arp));
	struct address target;

	if (verdict || !arp)
		return verdict ?: -DROP_INVALID_PACKET;
	if (arp->operation == bpf_htons(ARP_REPLY) || arp->sender == arp->target)
		return handle_arp_reply(ctx);
	map_ipv4(&target, arp->target);
	if (!is_gateway(&target) && !has_proxy_arp(ctx, arp->sender))
		return -DROP_UNKNOWN_TARGET;
	turn_into_reply(arp);
	return bpf_redirect(ctx->ifindex, 0);
}
