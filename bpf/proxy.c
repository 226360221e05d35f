// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The programs of Envoy's network namespace (maps/http_proxy.h). They hold each SYN until its
 * server has answered a probe, and then select its listener. */
#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/envoy/probe.h"
#include "lib/envoy/segment.h"
#include "maps/http_proxy.h"

#define AF_INET 2

char _license[] SEC("license") = "Dual BSD/GPL";

struct listener_key {
	__u32 id;
	__u32 family;
};

/* Envoy's listening sockets. The kernel removes an entry when its socket is closed.
 *
 * Writer: cilia-proxy. Lifetime: that of the program. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKHASH);
	__uint(max_entries, 16384);
	__type(key, struct listener_key);
	__type(value, __u64);
} listeners SEC(".maps");

/* The context is volatile because the verifier allows only direct 32-bit loads of addresses. */
static __always_inline void read_tuple(const volatile struct bpf_sk_lookup *ctx,
				       struct handshake_key *key)
{
	__be32 *client = (__be32 *)&key->client, *server = (__be32 *)&key->server;
	__be32 client4 = ctx->remote_ip4, server4 = ctx->local_ip4;

#pragma unroll
	for (int i = 0; i < 4; i++) { /* zeros for IPv4 */
		client[i] = ctx->remote_ip6[i];
		server[i] = ctx->local_ip6[i];
	}
	if (ctx->family == AF_INET) {
		client[2] = server[2] = bpf_htonl(0xffff);
		client[3] = client4;
		server[3] = server4;
	}
	key->client_port = ctx->remote_port;
	key->server_port = bpf_htons(ctx->local_port);
}

/* SK_DROP makes the kernel answer with a reset. The ordinary lookup must never run, because a
 * client could then choose a listener by its port. */
SEC("sk_lookup")
int select_listener(struct bpf_sk_lookup *ctx)
{
	struct listener_key listener = {.family = ctx->family};
	struct handshake_key tuple;
	struct bpf_sock *socket;
	const __u32 *id;
	long error;

	if (ctx->protocol != IPPROTO_TCP)
		return SK_DROP;
	read_tuple(ctx, &tuple);
	id = bpf_map_lookup_elem(&cilia_handshakes, &tuple);
	if (!id)
		return SK_DROP;
	listener.id = *id;
	socket = bpf_map_lookup_elem(&listeners, &listener);
	if (!socket) {
		listener.id &= ~PROXY_RULE_AUDITED;
		socket = bpf_map_lookup_elem(&listeners, &listener);
		if (!socket)
			return SK_DROP;
	}
	error = bpf_sk_assign(ctx, socket, 0);
	bpf_sk_release(socket);
	return error ? SK_DROP : SK_PASS;
}

/* Runs on the ingress of the namespace's link. */
SEC("tc")
int probe_servers(struct __sk_buff *ctx)
{
	struct segment segment = {};
	__u8 protocol = read_addresses(ctx, ETH_HLEN, &segment);

	if (protocol == IPPROTO_ICMP || protocol == IPPROTO_ICMP6)
		return read_unreachable(ctx, &segment) ? finish_probe(ctx, &segment, RST)
						       : TC_ACT_OK;
	if (protocol != IPPROTO_TCP ||
	    bpf_skb_load_bytes(ctx, ETH_HLEN + ip_bytes(ctx), &segment.tcp, FIXED_TCP_BYTES))
		return TC_ACT_OK;
	if ((segment.tcp.flags & (SYN | RST | ACK)) == SYN)
		return send_probe(ctx, &segment);
	if (!is_probe_port(segment.tcp.destination_port))
		return TC_ACT_OK;
	reverse(&segment);
	return finish_probe(ctx, &segment, segment.tcp.flags);
}
