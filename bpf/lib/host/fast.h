/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fast path of the host firewall: tunnel frames, forwarded packets, and flows that this CPU has
 * allowed within the last second. It changes no flow. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/copy.h"
#include "lib/base/likely.h"
#include "lib/ct/entry.h"
#include "lib/host/flows.h"
#include "lib/host/foreign.h"
#include "lib/lookup/encrypted.h"
#include "lib/parse/ipv4.h"

#define HOST_CACHE_ENTRIES 2048

enum host_path {
	HOST_PATH_ARRIVING = 1,
	HOST_PATH_LEAVING = 2,
	HOST_PATH_FORWARDED = 4, /* leaving, but not sent by the host */
	HOST_PATH_FOREIGN = 8,   /* arriving, while the sender is recorded (lib/host/foreign.h) */
};

struct host_cached {
	struct nat_key key;
	__u32 stamp;
	__u32 until;
	__u32 ifindex;
	__u32 paths; /* enum host_path on which packets pass */
	__u64 pad;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, HOST_CACHE_ENTRIES);
	__type(key, __u32);
	__type(value, struct host_cached);
} cilia_host_cache SEC(".maps");

static __always_inline struct host_cached *cached_at(const struct nat_key *key, __u32 ifindex)
{
	__u32 index = (hash_host_key(key) + ifindex) % HOST_CACHE_ENTRIES;

	return bpf_map_lookup_elem(&cilia_host_cache, &index);
}

/* Let further packets of the current flow and device take the fast path. */
__noinline int cache_host_flow(struct __sk_buff *ctx, const struct host_context *host, __u32 paths,
			       __u32 until)
{
	struct host_cached *cached = host ? cached_at(&host->key, ctx->ifindex) : NULL;

	if (!cached)
		return 0;
	copy_words(&cached->key, &host->key, sizeof(cached->key));
	cached->stamp = make_stamp(host->counter, 0);
	cached->until = until;
	cached->ifindex = ctx->ifindex;
	cached->paths = paths;
	return 0;
}

static __always_inline bool is_cached(struct __sk_buff *ctx, const struct nat_key *key, __u32 path)
{
	const struct host_cached *cached = cached_at(key, ctx->ifindex);

	if (!cached)
		return false;
#pragma unroll
	for (__u32 i = 0; i < sizeof(*key) / 8; i++)
		if (((const __u64 *)key)[i] != ((const __u64 *)&cached->key)[i])
			return false;
	return cached->paths & path && cached->ifindex == ctx->ifindex &&
	       is_stamp_valid(cached->stamp, read_change_counter(), 0) &&
	       is_before(coarse_now(), cached->until);
}

/* Return true if a segment may make a listener open a connection. */
static __always_inline bool has_opening_flags(__u8 tcp_flags)
{
	return (tcp_flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
}

/* Return true if an IPv4 datagram belongs to the VXLAN or WireGuard device, which check the sender
 * themselves. A leaving VXLAN frame has no socket, or that of its inner packet. A process's own
 * datagram for the VXLAN port has a socket with its source port. */
static __always_inline bool is_tunnel_frame(struct __sk_buff *ctx, const struct nat_key *key,
					    bool is_leaving)
{
	const struct bpf_sock *socket;

	if (key->protocol != IPPROTO_UDP)
		return false;
	if (is_wireguard_port(key->local_port))
		return true;
	if (!overlay_ifindex ||
	    (is_leaving ? key->remote_port : key->local_port) != bpf_htons(tunnel_port))
		return false;
	if (!is_leaving)
		return true;
	socket = ctx->sk;
	return !socket || socket->src_port != bpf_ntohs(key->local_port);
}

/* Return true if a packet with these headers passes. The two flags must be constants. */
static __always_inline bool headers_pass(struct __sk_buff *ctx, const void *headers, bool is_ipv6,
					 bool is_leaving)
{
	const struct ipv6hdr *ipv6 = headers;
	const struct iphdr *ip = headers;
	const struct l4_header *l4 = headers + (is_ipv6 ? sizeof(*ipv6) : sizeof(*ip));
	struct nat_key key = {};
	struct address *source = is_leaving ? &key.local : &key.remote;
	struct address *destination = is_leaving ? &key.remote : &key.local;
	bool is_opening;

	if (is_ipv6) {
		copy_address(source, (const void *)&ipv6->saddr);
		copy_address(destination, (const void *)&ipv6->daddr);
		if (is_ipv4(source))
			return false;
		key.protocol = ipv6->nexthdr;
	} else {
		if (*(const __u8 *)ip != IPV4_NO_OPTIONS ||
		    ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
			return false;
		map_ipv4(source, ip->saddr);
		map_ipv4(destination, ip->daddr);
		key.protocol = ip->protocol;
	}
	if (!has_ports(key.protocol))
		return false;
	key.local_port = is_leaving ? l4->source_port : l4->destination_port;
	key.remote_port = is_leaving ? l4->destination_port : l4->source_port;
	if (!is_ipv6 && is_tunnel_frame(ctx, &key, is_leaving))
		return true;
	is_opening = key.protocol == IPPROTO_TCP && has_opening_flags(l4->tcp_flags);
	if (is_leaving && ctx->ingress_ifindex > LOOPBACK_IFINDEX) {
		if (key.protocol == IPPROTO_UDP) /* it was not delivered to the host */
			take_foreign_packet();
		return (key.protocol == IPPROTO_TCP && !is_opening) || !is_own_address(source) ||
		       (!is_opening && is_cached(ctx, &key, HOST_PATH_FORWARDED));
	}
	if (!is_opening &&
	    is_cached(ctx, &key, is_leaving ? HOST_PATH_LEAVING : HOST_PATH_ARRIVING))
		return true;
	return !is_leaving && key.protocol == IPPROTO_UDP &&
	       is_cached(ctx, &key, HOST_PATH_FOREIGN) && is_foreign_sender(source, 1);
}

/* Return true if data starts with an Ethernet header. On a device without one, the sender could put
 * the EtherType into its address, so the data must also be invalid as an IP header. */
static __always_inline bool is_surely_ethernet(struct __sk_buff *ctx, const struct ethhdr *data,
					       bool is_ipv6)
{
	const struct ipv6hdr *ipv6 = (const void *)data;
	const struct iphdr *ip = (const void *)data;

	return data->h_proto == bpf_htons(is_ipv6 ? ETH_P_IPV6 : ETH_P_IP) &&
	       (ip->version != (is_ipv6 ? 6 : 4) ||
		bpf_ntohs(is_ipv6 ? ipv6->payload_len : ip->tot_len) > ctx->len);
}

/* Return true if a packet of one family passes, whatever its link layer is. If it is too short for
 * TCP, it gets the flags of a SYN, which the fast path does not accept. */
static __always_inline bool passes_in_family(struct __sk_buff *ctx, bool is_ipv6, bool is_leaving)
{
	__u8 copy[sizeof(struct ipv6hdr) + TCP_HEADER_BYTES] __attribute__((aligned(8)));
	__u32 l4 = is_ipv6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr);
	const struct ethhdr *ethernet = frame_bytes(ctx, ETH_HLEN + l4 + TCP_HEADER_BYTES);

	if (likely(ethernet && is_surely_ethernet(ctx, ethernet, is_ipv6)))
		return headers_pass(ctx, ethernet + 1, is_ipv6, is_leaving);
	if (bpf_skb_load_bytes_relative(ctx, 0, copy, l4 + TCP_HEADER_BYTES, BPF_HDR_START_NET)) {
		if (bpf_skb_load_bytes_relative(ctx, 0, copy, l4 + L4_PORTS_BYTES,
						BPF_HDR_START_NET))
			return false;
		copy[l4 + TCP_FLAGS_OFFSET] = TCP_SYN;
	}
	return headers_pass(ctx, copy, is_ipv6, is_leaving);
}

static __always_inline bool passes_fast(struct __sk_buff *ctx, bool is_leaving)
{
	return likely(ctx->protocol == bpf_htons(ETH_P_IP))
		   ? passes_in_family(ctx, false, is_leaving)
		   : passes_in_family(ctx, true, is_leaving);
}

/* These two are not inlined, so that their stack is free for the general path. */
static __noinline bool arrives_fast(struct __sk_buff *ctx)
{
	return passes_fast(ctx, false);
}

static __noinline bool leaves_fast(struct __sk_buff *ctx)
{
	return passes_fast(ctx, true);
}
