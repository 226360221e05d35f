/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fast path of the host firewall: tunnel frames, forwarded packets, and flows that this CPU has
 * allowed within the last second. It writes nothing. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/copy.h"
#include "lib/ct/entry.h"
#include "lib/host/flows.h"
#include "lib/lookup/encrypted.h"
#include "lib/parse/ipv4.h"

#define HOST_CACHE_ENTRIES 2048

enum host_path {
	HOST_PATH_ARRIVING = 1,
	HOST_PATH_LEAVING = 2,
	HOST_PATH_FORWARDED = 4, /* leaving, but not sent by the host */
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

struct plain_headers {
	union {
		struct ipv6hdr ipv6;
		struct {
			__u8 pad[sizeof(struct ipv6hdr) - sizeof(struct iphdr)];
			struct iphdr ip;
		};
	};
	struct l4_header l4;
} __attribute__((aligned(8)));

/* Read the headers of a packet, whatever its link layer is. If it is too short for TCP, the flags
 * are those of a SYN, which the fast path does not accept. */
static __always_inline bool load_plain(struct __sk_buff *ctx, struct plain_headers *headers,
				       __u32 ip_bytes)
{
	void *to = (void *)&headers->l4 - ip_bytes;

	if (!bpf_skb_load_bytes_relative(ctx, 0, to, ip_bytes + TCP_HEADER_BYTES,
					 BPF_HDR_START_NET))
		return true;
	headers->l4.tcp_flags = TCP_SYN;
	return !bpf_skb_load_bytes_relative(ctx, 0, to, ip_bytes + L4_PORTS_BYTES,
					    BPF_HDR_START_NET);
}

/* Return true if an IP packet passes without the general path. `is_leaving` must be a constant. */
static __always_inline bool passes_fast(struct __sk_buff *ctx, bool is_leaving)
{
	struct nat_key key = {};
	struct address *source = is_leaving ? &key.local : &key.remote;
	struct address *destination = is_leaving ? &key.remote : &key.local;
	bool is_ipv6 = ctx->protocol == bpf_htons(ETH_P_IPV6), is_opening;
	struct plain_headers headers;

	if (is_ipv6) {
		if (!load_plain(ctx, &headers, sizeof(headers.ipv6)))
			return false;
		copy_address(source, (const void *)&headers.ipv6.saddr);
		copy_address(destination, (const void *)&headers.ipv6.daddr);
		if (is_ipv4(source))
			return false;
		key.protocol = headers.ipv6.nexthdr;
	} else {
		if (!load_plain(ctx, &headers, sizeof(headers.ip)) ||
		    *(const __u8 *)&headers.ip != IPV4_NO_OPTIONS ||
		    headers.ip.frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
			return false;
		map_ipv4(source, headers.ip.saddr);
		map_ipv4(destination, headers.ip.daddr);
		key.protocol = headers.ip.protocol;
	}
	if (!has_ports(key.protocol))
		return false;
	key.local_port = is_leaving ? headers.l4.source_port : headers.l4.destination_port;
	key.remote_port = is_leaving ? headers.l4.destination_port : headers.l4.source_port;
	if (!is_ipv6 && is_tunnel_frame(ctx, &key, is_leaving))
		return true;
	is_opening = key.protocol == IPPROTO_TCP && has_opening_flags(headers.l4.tcp_flags);
	if (is_leaving && ctx->ingress_ifindex > LOOPBACK_IFINDEX)
		return (key.protocol == IPPROTO_TCP && !is_opening) || !is_own_address(source) ||
		       (!is_opening && is_cached(ctx, &key, HOST_PATH_FORWARDED));
	return !is_opening &&
	       is_cached(ctx, &key, is_leaving ? HOST_PATH_LEAVING : HOST_PATH_ARRIVING);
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
