/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Balancing of sockets: a frontend that a process names becomes a backend, and the reverse.
 *
 * The hooks see every socket of the machine, and touch those of the node's and its pods' network
 * namespaces. What they leave of a pod's is balanced at its link; the node has no other way.
 * Translations return 1 if they changed the peer, 0 if not, or the negative errno of the call.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/lb/backend.h"
#include "lib/lb/frontend.h"
#include "lib/socket/state.h"
#include "maps/address.h"
#include "maps/ipcache.h"
#include "maps/service.h"
#include "maps/socket.h"

static __always_inline bool is_node_socket(struct bpf_sock_addr *ctx)
{
	return bpf_get_netns_cookie(ctx) == node_netns;
}

/* Find the address that a socket's owner has in a family; false: the socket is none of ours. */
static __always_inline bool find_client(struct bpf_sock_addr *ctx, bool wants_ipv4,
					struct address *client)
{
	__u64 netns = bpf_get_netns_cookie(ctx);
	const struct socket_pod *pod;

	if (netns == node_netns) {
		for (int i = 0; i < 4; i++)
			words_of(client)[i] = ((const volatile __be32 *)node_ipv6.byte)[i];
		if (wants_ipv4)
			map_ipv4(client, node_ipv4);
		return true;
	}
	pod = bpf_map_lookup_elem(&cilia_socket_pods, &netns);
	if (!pod)
		return false;
	*client = wants_ipv4 ? pod->ipv4 : pod->ipv6;
	return !is_no_address(client);
}

/* Tell whether an address is the control plane's: a service that took it would cut the agent off
 * from the news of its removal. */
static __always_inline bool is_control_plane(const struct address *address)
{
	struct ipcache_key key = {.prefixlen = 128, .address = *address};
	const struct ipcache_entry *entry = bpf_map_lookup_elem(&cilia_ipcache, &key);

	return entry && entry->flags & IPCACHE_BARRED;
}

/* Begin a choice; false: the peer is no frontend for this socket. */
static __always_inline bool find_service(struct bpf_sock_addr *ctx, const struct peer *peer,
					 struct lb_selection *selection)
{
	selection->to = (struct frontend_key){peer->address, peer->port, ctx->protocol, false};
	return find_client(ctx, is_ipv4(&peer->address), &selection->client) &&
	       find_frontend(selection) && !is_control_plane(&peer->address);
}

/* Choose a backend; returns 0, or the errno of a rejected or a dropped packet. */
static __always_inline int choose_for_socket(struct bpf_sock_addr *ctx,
					     struct lb_selection *selection)
{
	__u16 port = ctx->sk->src_port; /* as a rule, it gets one later */

	selection->client_port = port ? bpf_htons(port) : bpf_get_prandom_u32();
	/* Sockets add to no load, so all of them would take the same backend. */
	selection->frontend.flags &= ~FRONTEND_LEAST_LOADED;
	if (!choose_backend(selection))
		return 0;
	return selection->frontend.flags & FRONTEND_REJECTS ? -ECONNREFUSED : -EPERM;
}

/* Tell whether a pod's link does what no hook can: count flows, or drop in silence. */
static __always_inline bool is_balanced_in_tc(const struct frontend *frontend)
{
	return frontend->count ? frontend->flags & FRONTEND_LEAST_LOADED
			       : !(frontend->flags & FRONTEND_REJECTS);
}

/* Leave a connection as it is; the socket may have had one by a service before. */
static __always_inline int skip_translation(struct bpf_sock_addr *ctx)
{
	if (!bpf_sk_storage_delete(&socket_connections, ctx->sk))
		delete_udp_backend(bpf_get_socket_cookie(ctx));
	return 0;
}

static __always_inline int translate_connect(struct bpf_sock_addr *ctx, struct peer *peer)
{
	struct lb_selection selection = {};
	int error;

	if (!find_service(ctx, peer, &selection) ||
	    (!is_node_socket(ctx) && is_balanced_in_tc(&selection.frontend)))
		return skip_translation(ctx);
	error = choose_for_socket(ctx, &selection);
	if (error)
		return error;
	if (!record_connection(ctx, &selection.backend, peer))
		return -ENOBUFS;
	if (!index_connection(ctx, &selection.backend) && !is_node_socket(ctx))
		return skip_translation(ctx);
	*peer = peer_of(&selection.backend);
	return 1;
}

/* Translate the peer of one datagram. Those of pods are left to their links, where they cost the
 * same and count against the pod's own share of flows. */
static __always_inline int translate_datagram(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const struct connection *connection = connection_of(ctx);
	struct peer frontend = *peer;
	struct lb_selection selection = {};

	if (connection) {
		/* The kernel names the backend itself at each send() of IPv6 to a peer of IPv4. */
		struct peer backend = peer_of(&connection->backend);

		if (is_same_peer(&connection->frontend, peer) || is_same_peer(&backend, peer)) {
			*peer = backend;
			return 1;
		}
	}
	if (!is_node_socket(ctx))
		return 0;
	if (!find_service(ctx, peer, &selection)) {
		delete_reverse_mapping(ctx, peer);
		return 0;
	}
	if (!take_previous_backend(ctx, peer, &selection.backend)) {
		int error = choose_for_socket(ctx, &selection);

		if (error)
			return error;
	}
	*peer = peer_of(&selection.backend);
	record_datagram(ctx, &frontend, peer, false);
	record_datagram(ctx, peer, &frontend, true);
	return 1;
}

/* Translate a backend that a process is about to see to the frontend that it had named. */
static __always_inline int reverse_translate(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const struct connection *connection = connection_of(ctx);
	const struct datagram_entry *known;
	struct datagram_key key;

	if (connection) {
		struct peer backend = peer_of(&connection->backend);

		if (!is_same_peer(&backend, peer))
			return 0;
		*peer = connection->frontend;
		return 1;
	}
	if (!is_node_socket(ctx) || ctx->sk->dst_port)
		return 0;
	key = datagram_key_of(ctx, peer, true);
	known = bpf_map_lookup_elem(&socket_datagrams, &key);
	if (!known)
		return 0;
	*peer = known->peer;
	return 1;
}
