/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Delivery of packets to Envoy (maps/http_proxy.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "maps/http_proxy.h"
#include "maps/metrics.h"

/* Return Envoy's link, or NULL if there is none. */
static __always_inline const struct http_proxy *find_envoy(void)
{
	__u32 zero = 0;
	const struct http_proxy *envoy = bpf_map_lookup_elem(&cilia_http_proxy, &zero);

	return envoy && envoy->ifindex ? envoy : NULL;
}

static __always_inline bool is_from_envoy(struct __sk_buff *ctx)
{
	const struct http_proxy *envoy = find_envoy();

	return envoy && envoy->ifindex == ctx->ifindex;
}

/* Redirect a packet to Envoy, from any hook; returns a verdict. A SYN goes to `listener`. */
__noinline int send_to_envoy(struct __sk_buff *ctx, const struct packet *packet, __u32 listener)
{
	const struct http_proxy *envoy = find_envoy();
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	if (!packet || !envoy || !ethernet)
		return -DROP_POLICY_NOT_READY;
	copy_mac(ethernet->h_dest, envoy->mac);
	write_gateway_mac(ethernet->h_source);
	if (listener && is_syn(packet)) {
		struct handshake_key key = {packet->source, packet->destination,
					    packet->source_port, packet->destination_port};

		ethernet->h_source[0] = PROXY_TO_POD_MAC;
		if (bpf_map_update_elem(&cilia_handshakes, &key, &listener, BPF_ANY))
			return -DROP_CT_CREATE;
	}
	ctx->mark = 0; /* Envoy's namespace routes by marks */
	return packet->hook == HOOK_TO_POD ? bpf_redirect(envoy->ifindex, 0)
					   : bpf_redirect_peer(envoy->ifindex, 0);
}

static __always_inline bool is_reply_to_probe(const struct packet *packet)
{
	struct handshake_key key = {packet->destination, packet->source, packet->destination_port,
				    packet->source_port};
	const __u32 *listener = bpf_map_lookup_elem(&cilia_handshakes, &key);

	return listener && *listener == PROXY_PROBE_LISTENER;
}

/* Return true if a pod's segment belongs to a connection that Envoy opened to it under an ingress
 * rule. Envoy's socket is the only state of such a connection. A conntrack entry would collide with
 * those of the real client, which may use any port. */
__noinline bool is_reply_to_envoy(struct __sk_buff *ctx, const struct packet *packet)
{
	const struct http_proxy *envoy = find_envoy();
	struct bpf_sock_tuple tuple;
	struct bpf_sock *socket, *full;
	bool is_upstream;

	if (!packet || !envoy || !is_local_at(&packet->source, ctx->ifindex))
		return false;
	if (is_probe_port(packet->destination_port))
		return is_reply_to_probe(packet);
	if (packet->family == 6) {
		*(struct address *)tuple.ipv6.saddr = packet->source;
		*(struct address *)tuple.ipv6.daddr = packet->destination;
		tuple.ipv6.sport = packet->source_port;
		tuple.ipv6.dport = packet->destination_port;
		socket = bpf_skc_lookup_tcp(ctx, &tuple, sizeof(tuple.ipv6), envoy->netns_id, 0);
	} else {
		tuple.ipv4.saddr = ipv4_of(&packet->source);
		tuple.ipv4.daddr = ipv4_of(&packet->destination);
		tuple.ipv4.sport = packet->source_port;
		tuple.ipv4.dport = packet->destination_port;
		socket = bpf_skc_lookup_tcp(ctx, &tuple, sizeof(tuple.ipv4), envoy->netns_id, 0);
	}
	if (!socket)
		return false;
	is_upstream = socket->state == BPF_TCP_TIME_WAIT;
	full = bpf_sk_fullsock(socket);
	if (full)
		is_upstream = full->mark == PROXY_TO_POD_MARK;
	bpf_sk_release(socket);
	return is_upstream;
}
