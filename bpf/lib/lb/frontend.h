/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookup of a flow's frontend, and of the state of its backend. This file reads no packet data, so
 * TC and socket programs can share it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/lookup/locate.h"
#include "maps/address.h"
#include "maps/service.h"

/* Selection of a backend for a flow. The caller fills in `to`, `client` and `client_port`. */
struct lb_selection {
	struct frontend frontend; /* set by find_frontend() */
	struct frontend_key to;
	struct address client;
	/* The address and port come from choose_backend(), or from an existing flow. */
	struct backend backend;
	__be16 client_port;
	/* Policy may still deny the flow, so no affinity is recorded until confirm_affinity(). */
	__u8 is_provisional;
	__u8 pad;
};

/* Copy the frontend with this key; returns false if there is none. The kernel immediately reuses
 * the memory of a replaced entry, so the copy is valid only if a second lookup returns the same
 * entry. */
static __always_inline bool read_frontend(const struct frontend_key *key, struct frontend *copy)
{
	const struct frontend *found = bpf_map_lookup_elem(&cilia_frontends, key), *copied;

	for (int i = 0; i < 3 && found; i++) {
		*copy = *found;
		copied = found;
		cpu_barrier();
		found = bpf_map_lookup_elem(&cilia_frontends, key);
		if (found == copied)
			return true;
	}
	return false;
}

/* Return true if a NodePort or HostPort frontend applies to the address of `selection->to`. Both
 * kinds apply to this node's addresses. For local pods and the host, a NodePort also applies to the
 * addresses of other nodes. Such a flow is balanced here instead of at the other node, so that the
 * client keeps its identity. */
static __always_inline bool is_port_of_node(const struct lb_selection *selection)
{
	struct ipcache_info known_as;

	if (is_own_address(&selection->to.address))
		return true;
	if (selection->to.is_external || selection->frontend.flags & FRONTEND_HOST_PORT)
		return false;
	lookup_tunnel_node(&selection->to.address, &known_as);
	return is_remote_node(known_as.identity);
}

/* Copy the frontend with this key into a selection; returns false if there is none. */
static __always_inline bool select_frontend(struct lb_selection *selection,
					    const struct frontend_key *key)
{
	if (!read_frontend(key, &selection->frontend))
		return false;
	selection->backend.service = selection->frontend.service;
	selection->backend.protocol = key->protocol;
	selection->backend.pad = 0;
	return true;
}

/* Find the frontend that has the address and port of `selection->to`. */
__noinline bool find_exact_frontend(struct lb_selection *selection)
{
	struct frontend_key key;

	if (!selection || is_martian(&selection->to.address))
		return false;
	key = selection->to;
	return select_frontend(selection, &key);
}

/* Find the NodePort or HostPort frontend of `selection->to`. The key of such a frontend has the
 * unspecified address. */
__noinline bool find_node_frontend(struct lb_selection *selection)
{
	struct frontend_key key;

	if (!selection || is_martian(&selection->to.address))
		return false;
	key = selection->to;
	key.address = (struct address){};
	if (is_ipv4(&selection->to.address))
		map_ipv4(&key.address, 0);
	return select_frontend(selection, &key) && is_port_of_node(selection);
}

/* Find the frontend of `selection->to`, of either kind. */
static __always_inline bool find_frontend(struct lb_selection *selection)
{
	return find_exact_frontend(selection) || find_node_frontend(selection);
}

/* Return true if an address is a LoadBalancer IP or an external IP of a service. */
static __always_inline bool is_public_address(const struct address *address)
{
	struct frontend_key key = {.address = *address, .is_external = true};

	return bpf_map_lookup_elem(&cilia_frontends, &key);
}

/* Return true if an address is used only by services: it is a ClusterIP or a LoadBalancer IP. An
 * external IP does not count, because it may also be a machine's address. */
__noinline bool is_service_address(const struct address *address)
{
	struct frontend_key key = {};

	if (!address)
		return false;
	key.address = *address;
	return bpf_map_lookup_elem(&cilia_frontends, &key);
}

/* Return true if an address is a ClusterIP, which has no meaning outside the cluster's nodes. */
__noinline bool is_cluster_ip(const struct address *address)
{
	return address && is_service_address(address) && !is_public_address(address);
}

/* Return the flags of a backend (enum backend_flag), or 0 if the backend does not exist. */
static __always_inline __u32 backend_flags(const struct backend *backend)
{
	struct backend key = *backend; /* a copy; see lookup_nat() in lib/nat/mapping.h */
	const __u32 *flags = bpf_map_lookup_elem(&cilia_backends, &key);

	return flags ? *flags : 0;
}

/* Return true if the existing flows of a backend may continue. */
static __always_inline bool keeps_flows(const struct backend *backend)
{
	return (backend_flags(backend) & (BACKEND_KEEPS_FLOWS | BACKEND_SHEDS_FLOWS)) ==
	       BACKEND_KEEPS_FLOWS;
}
