/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Frontends: which one a flow is for, and whether its backend still is one. No packet is read here,
 * so that programs of every type share it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/lookup/locate.h"
#include "maps/address.h"
#include "maps/service.h"

/* Choice of a backend for a flow. Callers fill in `to`, `client` and `client_port`. */
struct lb_selection {
	struct frontend frontend; /* by find_frontend() */
	struct frontend_key to;
	struct address client;
	struct backend backend; /* address and port by choose_backend(), or as a flow has them */
	__be16 client_port;
	__u8 is_provisional; /* the flow may yet be denied: no affinity until confirm_affinity() */
	__u8 pad;
};

/* Copy a frontend. The kernel gives the memory of one that was replaced to the next at once, so the
 * copy counts if the same is found again. */
static __always_inline bool read_frontend(const struct frontend_key *key, struct frontend *copy)
{
	const struct frontend *found = bpf_map_lookup_elem(&cilia_frontends, key), *copied;

	for (int i = 0; i < 3 && found; i++) {
		*copy = *found;
		copied = found;
		found = bpf_map_lookup_elem(&cilia_frontends, key);
		if (found == copied)
			return true;
	}
	return false;
}

/* Tell whether a port of nodes is one of the address that a flow goes to. Pods and the node don't
 * take the way to another node for it: so they stay who they are. */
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

/* Find the NodePort or HostPort frontend of `selection->to`. Its key has the unspecified address.
 */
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

/* Tell whether an address is some service's LoadBalancer or external one. */
static __always_inline bool is_public_address(const struct address *address)
{
	struct frontend_key key = {.address = *address, .is_external = true};

	return bpf_map_lookup_elem(&cilia_frontends, &key);
}

/* Flags of a backend, enum backend_flag; 0: it is none. */
static __always_inline __u32 backend_flags(const struct backend *backend)
{
	struct backend key = *backend; /* a copy: see decide() */
	const __u32 *flags = bpf_map_lookup_elem(&cilia_backends, &key);

	return flags ? *flags : 0;
}

/* Tell whether the flows that a backend has may go on. */
static __always_inline bool keeps_flows(const struct backend *backend)
{
	return backend_flags(backend) & BACKEND_KEEPS_FLOWS;
}
