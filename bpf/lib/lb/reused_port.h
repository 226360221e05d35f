/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Tells a pod's new UDP socket from a closed one that had the same port. UDP has no SYN, so the new
 * socket would continue the old flow, even to a backend that is about to stop. A busy DNS client
 * reuses most of its ports before their flows expire. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/lb/frontend.h"
#include "maps/conntrack.h"
#include "maps/service.h"

/* Return the low bits of the cookie of the UDP socket that sent a packet; 0 if there is none. */
static __always_inline __u32 udp_socket_of(struct __sk_buff *ctx)
{
	struct bpf_sock *socket = ctx->sk;

	socket = socket ? bpf_sk_fullsock(socket) : NULL;
	return socket && socket->protocol == IPPROTO_UDP ? bpf_get_socket_cookie(ctx) : 0;
}

/* Record the socket of a client's datagram in its backend entry, whose key is `key`. */
__noinline int record_socket(struct __sk_buff *ctx, const struct packet *packet,
			     const struct ct_key *key)
{
	struct ct_entry *entry = packet && key ? lookup_flow(packet, key) : NULL;

	if (entry && entry->role & CT_BACKEND)
		side_of(entry, entry->initiator)->fin = udp_socket_of(ctx);
	return 0;
}

/* Return true if a datagram comes from a new socket, and its flow's backend takes no new flows. */
__noinline bool needs_new_backend(struct __sk_buff *ctx, const struct packet *packet,
				  const struct ct_key *key, const struct backend *backend)
{
	struct ct_entry *entry = packet && key ? lookup_flow(packet, key) : NULL;
	__u32 before, now;

	if (!entry || !backend)
		return false;
	before = initiator_of(entry)->fin;
	now = udp_socket_of(ctx);
	return before && now && before != now &&
	       !(backend_flags(backend) &
		 (BACKEND_IN_CLUSTER_SET | BACKEND_IN_LOCAL_SET | BACKEND_IN_REDIRECT_SET));
}
