/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* State of socket load balancing: the backend that each socket uses for a frontend.
 *
 * Only sockets.c has these maps, so they do not exist on a node without services. They are pinned.
 * If the layout of one changes, it is recreated empty. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/lb/frontend.h"
#include "maps/address.h"
#include "maps/service.h"
#include "maps/socket.h"

#define DATAGRAM_IDLE_SECONDS 60

struct peer {
	struct address address;
	__u32 port; /* a __be16 in 32 bits, as in struct bpf_sock_addr */
};

struct connection {
	struct backend backend; /* must be first: the agent reads it through sock_diag */
	struct peer frontend;
};

/* Connected sockets. An entry is freed with its socket, and a flood cannot evict it. */
struct {
	__uint(type, BPF_MAP_TYPE_SK_STORAGE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, int);
	__type(value, struct connection);
} socket_connections SEC(".maps");

/* Backends of connected UDP sockets, by socket cookie. The agent needs this map because sock_diag
 * does not report the storage of UDP sockets. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct backend);
} socket_udp_backends SEC(".maps");

struct datagram_key {
	__u64 socket; /* cookie */
	struct peer peer;
	__u32 is_reply;
};

struct datagram_entry {
	struct peer peer;
	__u32 used; /* see lib/base/clock.h */
};

/* Unconnected UDP sockets of the node: frontend -> backend, and backend -> frontend for replies. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 32768);
	__type(key, struct datagram_key);
	__type(value, struct datagram_entry);
} socket_datagrams SEC(".maps");

static __always_inline struct peer peer_of(const struct backend *backend)
{
	return (struct peer){backend->address, backend->port};
}

static __always_inline bool is_same_peer(const struct peer *one, const struct peer *other)
{
	return one->port == other->port && is_same_address(&one->address, &other->address);
}

/* Return the service connection of a socket, or NULL if it has none or has been disconnected. */
static __always_inline const struct connection *connection_of(struct bpf_sock_addr *ctx)
{
	struct bpf_sock *socket = ctx->sk;

	return socket->dst_port ? bpf_sk_storage_get(&socket_connections, socket, NULL, 0) : NULL;
}

/* Store the backend and frontend of a connection with its socket; returns false if out of
 * memory. */
static __always_inline bool record_connection(struct bpf_sock_addr *ctx,
					      const struct backend *backend,
					      const struct peer *frontend)
{
	struct connection *connection =
	    bpf_sk_storage_get(&socket_connections, ctx->sk, NULL, BPF_SK_STORAGE_GET_F_CREATE);

	if (!connection)
		return false;
	*connection = (struct connection){*backend, *frontend};
	return true;
}

/* Index a socket so that the agent can find and destroy it when its backend is removed; returns
 * false if a map is full. */
static __always_inline bool index_connection(struct bpf_sock_addr *ctx,
					     const struct backend *backend)
{
	__u64 bit = 1ULL << bpf_get_netns_cookie(ctx) % SOCKET_NETNS_BITS, cookie;
	__u64 *bits = bpf_map_lookup_elem(&cilia_connected, backend);

	if (!bits) {
		bpf_map_update_elem(&cilia_connected, backend, &bit, BPF_NOEXIST);
		bits = bpf_map_lookup_elem(&cilia_connected, backend);
	}
	if (!bits)
		return false;
	if (!(*bits & bit))
		__sync_fetch_and_or(bits, bit);
	if (backend->protocol != IPPROTO_UDP)
		return true;
	cookie = bpf_get_socket_cookie(ctx);
	return !bpf_map_update_elem(&socket_udp_backends, &cookie, backend, BPF_ANY);
}

static __always_inline void delete_udp_backend(__u64 cookie)
{
	bpf_map_delete_elem(&socket_udp_backends, &cookie);
}

static __always_inline struct datagram_key datagram_key_of(struct bpf_sock_addr *ctx,
							   const struct peer *peer, bool is_reply)
{
	return (struct datagram_key){bpf_get_socket_cookie(ctx), *peer, is_reply};
}

/* Select the backend of the socket's previous datagram to this frontend. Returns false if there was
 * none within DATAGRAM_IDLE_SECONDS, or if the backend no longer keeps its flows. */
static __always_inline bool take_previous_backend(struct bpf_sock_addr *ctx,
						  const struct peer *frontend,
						  struct backend *backend)
{
	struct datagram_key key = datagram_key_of(ctx, frontend, false);
	const struct datagram_entry *known = bpf_map_lookup_elem(&socket_datagrams, &key);
	__u32 used;

	if (!known)
		return false;
	/* Read this before the clock. Otherwise another CPU may store a time that is later than the
	 * clock value used here. */
	used = known->used;
	cpu_barrier();
	backend->address = known->peer.address;
	backend->port = known->peer.port;
	return coarse_now() - used < DATAGRAM_IDLE_SECONDS * ticks_per_second &&
	       keeps_flows(backend);
}

static __always_inline void record_datagram(struct bpf_sock_addr *ctx, const struct peer *from,
					    const struct peer *to, bool is_reply)
{
	struct datagram_key key = datagram_key_of(ctx, from, is_reply);
	struct datagram_entry *known = bpf_map_lookup_elem(&socket_datagrams, &key);
	struct datagram_entry entry = {*to, coarse_now()};

	if (known && is_same_peer(&known->peer, to))
		known->used = entry.used;
	else
		bpf_map_update_elem(&socket_datagrams, &key, &entry, BPF_ANY);
}

/* Stop translating a peer's replies to a frontend, because the socket now sends to that peer
 * directly. */
static __always_inline void delete_reverse_mapping(struct bpf_sock_addr *ctx,
						   const struct peer *peer)
{
	struct datagram_key key = datagram_key_of(ctx, peer, true);

	if (bpf_map_lookup_elem(&socket_datagrams, &key)) /* unlike a delete, this takes no lock */
		bpf_map_delete_elem(&socket_datagrams, &key);
}
