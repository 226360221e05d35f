/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Memory of sockets: the backends that they got for frontends.
 *
 * These maps are of sockets.c alone, so a node without services hasn't them. They are pinned, and
 * made anew if their layout changes.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/lb/frontend.h"
#include "maps/address.h"
#include "maps/service.h"
#include "maps/socket.h"

#define DATAGRAM_IDLE_SECONDS 60

struct peer {
	struct address address;
	__u32 port; /* as struct bpf_sock_addr has it: a __be16, widened */
};

struct connection {
	struct backend backend; /* first: the agent reads it by sock_diag */
	struct peer frontend;
};

/* Connected sockets. An entry lives and ends with its socket: no flood pushes it out. */
struct {
	__uint(type, BPF_MAP_TYPE_SK_STORAGE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, int);
	__type(value, struct connection);
} socket_connections SEC(".maps");

/* Backends of connected UDP sockets by their cookies, since sock_diag omits their storage. */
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

/* Sockets of the node that aren't connected: frontend -> backend, and the reverse for replies. */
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

/* Connection of a socket by a service; NULL: it has none, or none any more. */
static __always_inline const struct connection *connection_of(struct bpf_sock_addr *ctx)
{
	struct bpf_sock *socket = ctx->sk;

	return socket->dst_port ? bpf_sk_storage_get(&socket_connections, socket, NULL, 0) : NULL;
}

/* Remember a connection; false: there is no memory. */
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

/* Have the agent find a socket when its backend goes; false: a map is full. */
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

/* Take the backend that a socket's latest datagram to a frontend got, if its flow goes on. */
static __always_inline bool take_previous_backend(struct bpf_sock_addr *ctx,
						  const struct peer *frontend,
						  struct backend *backend)
{
	struct datagram_key key = datagram_key_of(ctx, frontend, false);
	const struct datagram_entry *known = bpf_map_lookup_elem(&socket_datagrams, &key);
	__u32 used;

	if (!known)
		return false;
	used = known->used; /* before the clock is read, or another CPU's may lie ahead */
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

/* Have a peer's replies show the peer itself: the socket now speaks to it directly. */
static __always_inline void delete_reverse_mapping(struct bpf_sock_addr *ctx,
						   const struct peer *peer)
{
	struct datagram_key key = datagram_key_of(ctx, peer, true);

	if (bpf_map_lookup_elem(&socket_datagrams, &key)) /* takes no lock */
		bpf_map_delete_elem(&socket_datagrams, &key);
}
