/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* What the host's sockets and routes reveal about a flow without an entry: whether it is the
 * host's, and which end opened it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/fib.h"
#include "lib/host/fast.h"
#include "lib/host/flows.h"
#include "lib/nat/ports.h"

/* Return true if an unconnected socket accepts packets for the local end of a key. */
__noinline bool has_listener(struct __sk_buff *ctx, const struct nat_key *key)
{
	struct nat_key any;

	if (!key)
		return false;
	copy_words(&any, key, sizeof(any));
	any.remote_port = 0;
	return socket_of(ctx, &any) == SOCKET_BOUND;
}

/* Return true if the host would receive an arriving packet. Its routes decide for an address that
 * the agent does not list: one that is new, or that only a local route covers. They give the same
 * result for an address without a route, so a TCP or UDP packet must also have a socket. */
__noinline bool is_for_host(struct __sk_buff *ctx, struct host_context *host)
{
	const struct packet *packet;
	struct bpf_fib_lookup fib __attribute__((aligned(8)));
	long route;

	if (!host)
		return true;
	packet = &host->packet;
	if (host_address_of(&packet->destination) || is_martian(&packet->destination))
		return true;
	if (is_local(&packet->destination))
		return false;
	__builtin_memset(&fib, 0, sizeof(fib));
	fib.ifindex = ctx->ifindex;
	if (packet->family == 4) {
		fib.family = AF_INET;
		fib.ipv4_src = ipv4_of(&packet->source);
		fib.ipv4_dst = ipv4_of(&packet->destination);
	} else {
		fib.family = AF_INET6;
		copy_address((void *)fib.ipv6_src, &packet->source);
		copy_address((void *)fib.ipv6_dst, &packet->destination);
	}
	route = bpf_fib_lookup(ctx, &fib, sizeof(fib), 0);
	return (route == BPF_FIB_LKUP_RET_NOT_FWDED || route == BPF_FIB_LKUP_RET_FWD_DISABLED) &&
	       (!is_tcp_or_udp(packet) || !packet->destination_port || has_socket(ctx, &host->key));
}

/* Set `host->other` to the key of a leaving packet as its socket has it, before netfilter's NAT.
 * Returns the kind of that socket. The kernel's socket for resets does not count. */
__noinline enum socket_kind read_sender(struct __sk_buff *ctx, struct host_context *host)
{
	const volatile struct bpf_sock *socket = ctx->sk;
	struct address bound = {};
	__be32 ipv4;

	if (!host)
		return SOCKET_NONE;
	copy_words(&host->other, &host->key, sizeof(host->other));
	if (!socket || (host->key.protocol == IPPROTO_TCP && !socket->dst_port))
		return SOCKET_NONE;
	host->other.local_port = bpf_htons(socket->src_port);
	ipv4 = socket->src_ip4; /* in the branch, clang would compute a pointer into the socket */
	if (host->packet.family == 6) {
#pragma unroll
		for (int i = 0; i < 4; i++)
			words_of(&bound)[i] = socket->src_ip6[i];
	} else if (ipv4) {
		map_ipv4(&bound, ipv4);
	}
	if (!is_no_address(&bound))
		host->other.local = bound;
	return socket->dst_port ? SOCKET_CONNECTED : SOCKET_BOUND;
}

/* Return true if the host has sent a leaving packet whose source address is not listed as its own.
 * A container behind a macvlan device sends such packets too, from a socket that the host lacks. */
static __always_inline bool has_host_socket(struct __sk_buff *ctx, const struct host_context *host,
					    enum socket_kind sender)
{
	return sender != SOCKET_NONE && socket_of(ctx, &host->other) == sender;
}

/* Choose the direction of a leaving packet's unknown flow; returns false if it is not the host's.
 *
 * If netfilter has translated a foreign address to a socket of the host, only the replies reveal
 * that. The flow is then evaluated for the socket's port. */
__noinline bool orient_leaving(struct __sk_buff *ctx, struct host_context *host)
{
	enum socket_kind sender;
	const struct packet *packet;
	bool is_own, is_inbound;

	if (!host)
		return true;
	packet = &host->packet;
	is_own = is_own_address(&packet->source) || is_martian(&packet->source);
	if (!is_tcp_or_udp(packet))
		return is_own;
	sender = read_sender(ctx, host);
	if (!is_own && !has_host_socket(ctx, host, sender))
		return false;
	if (has_opening_flags(packet->tcp_flags))
		return true;
	if (packet->protocol == IPPROTO_TCP) {
		host->is_midway = true;
		is_inbound = packet->tcp_flags & TCP_SYN || has_listener(ctx, &host->other) ||
			     (sender == SOCKET_NONE && !has_socket(ctx, &host->key));
	} else {
		is_inbound =
		    !is_own && (is_local(&packet->destination) ||
				(sender == SOCKET_BOUND &&
				 is_foreign_sender(&packet->destination, FOREIGN_SECONDS)));
	}
	if (!is_inbound)
		return true;
	host->flow.direction = POLICY_INGRESS;
	if (!is_own)
		host->flow.port = host->other.local_port;
	return true;
}

/* Choose the direction of an arriving packet's unknown flow; returns false if no policy applies.
 *
 * A segment without a socket cannot open a connection, and may belong to one that netfilter has
 * masqueraded since before the programs were attached. */
__noinline bool orient_arriving(struct __sk_buff *ctx, struct host_context *host)
{
	enum socket_kind socket;

	if (!host)
		return true;
	if (!is_for_host(ctx, host))
		return false;
	if (!is_tcp_or_udp(&host->packet) || has_opening_flags(host->packet.tcp_flags))
		return true;
	socket = socket_of(ctx, &host->key);
	host->is_midway = socket == SOCKET_CONNECTED;
	if (host->is_midway && !has_listener(ctx, &host->key))
		host->flow.direction = POLICY_EGRESS;
	return socket != SOCKET_NONE || host->key.protocol != IPPROTO_TCP;
}
