/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Socket load balancing: a frontend address that a process passes to the kernel is translated to a
 * backend, and a backend address that the kernel returns is translated back.
 *
 * The cgroup hooks see every socket on the machine, but change only sockets in the network
 * namespaces of this node and its pods. Traffic of a pod that is not translated here is balanced in
 * TC, at the pod's veth pair. The node's own sockets have no such fallback.
 *
 * A translation function returns 1 if it changed the peer, 0 if it did not, or the negative errno
 * that the system call must fail with. */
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
#include "lib/lb/redirect.h"
#include "lib/socket/state.h"
#include "maps/address.h"
#include "maps/ipcache.h"
#include "maps/service.h"
#include "maps/socket.h"

static __always_inline bool is_node_socket(struct bpf_sock_addr *ctx)
{
	return bpf_get_netns_cookie(ctx) == node_netns;
}

/* Find the IPv4 or IPv6 address of the node or pod that owns a socket. Returns false if the socket
 * belongs to neither, or if the pod has no address of that family. */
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

/* Return true if an address belongs to the control plane. Such an address is never translated. A
 * service that claimed it would disconnect the agent, which could then never learn that the service
 * was deleted. */
static __always_inline bool is_control_plane(const struct address *address)
{
	struct ipcache_key key = {.prefixlen = 128, .address = *address};
	const struct ipcache_entry *entry = bpf_map_lookup_elem(&cilia_ipcache, &key);

	return entry && entry->flags & IPCACHE_BARRED;
}

/* Start a selection for a peer; returns false if the peer is not a frontend for this socket. */
static __always_inline bool find_service(struct bpf_sock_addr *ctx, const struct peer *peer,
					 struct lb_selection *selection)
{
	selection->to = (struct frontend_key){peer->address, peer->port, ctx->protocol, false};
	return find_client(ctx, is_ipv4(&peer->address), &selection->client) &&
	       find_frontend(selection) && !is_control_plane(&peer->address) &&
	       follow_redirect(selection);
}

/* Select a backend for a socket. Returns 0, -ECONNREFUSED if the frontend rejects the flow, or
 * -EPERM if the frontend drops it. */
static __always_inline int choose_for_socket(struct bpf_sock_addr *ctx,
					     struct lb_selection *selection)
{
	__u16 port = ctx->sk->src_port; /* usually 0, because the kernel assigns it later */

	selection->client_port = port ? bpf_htons(port) : bpf_get_prandom_u32();
	/* Sockets do not count as load, so all of them would select the same backend. */
	selection->frontend.flags &= ~FRONTEND_LEAST_LOADED;
	if (!choose_backend(selection))
		return 0;
	return selection->frontend.flags & FRONTEND_REJECTS ? -ECONNREFUSED : -EPERM;
}

/* Return true if a pod's flows to this frontend must be balanced in TC. A socket hook can neither
 * count flows for least-load selection, nor silently drop traffic that has no backend. */
static __always_inline bool is_balanced_in_tc(const struct frontend *frontend)
{
	return frontend->count ? frontend->flags & FRONTEND_LEAST_LOADED
			       : !(frontend->flags & FRONTEND_REJECTS);
}

/* Leave a connect() untranslated, and delete the state of any earlier service connection of the
 * socket. */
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

/* Translate the destination of one datagram. A pod's datagrams are left to TC, unless they are for
 * the socket's service connection. In TC they cost the same, and count against the pod's own flow
 * quota. */
static __always_inline int translate_datagram(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const struct connection *connection = connection_of(ctx);
	struct peer frontend = *peer;
	struct lb_selection selection = {};

	if (connection) {
		/* On every send() of an IPv6 socket that is connected to an IPv4 peer, the kernel
		 * itself passes the backend's address to this hook. */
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

/* Translate a backend address that the kernel is about to return to a process into the frontend
 * address that the process used. */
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
