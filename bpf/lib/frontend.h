/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Frontends: which one a flow is for, and whether its backend still is one. No packet is read here,
 * so that programs of every type share it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/locate.h"
#include "maps/service.h"

/* Choice of a backend for a flow. Callers fill in `to`, `client` and `client_port`. */
struct choice {
	struct frontend frontend; /* by find_frontend() */
	struct frontend_key to;
	struct address client;
	struct backend backend; /* address and port by choose_backend(), or as a flow has them */
	__be16 client_port;
	__u8 is_tentative; /* the flow may yet be denied: no affinity until confirm_affinity() */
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
static __always_inline bool is_port_of_node(const struct choice *choice)
{
	struct resident resident;

	if (is_own_address(&choice->to.address))
		return true;
	if (choice->to.is_external || choice->frontend.flags & FRONTEND_HOST_PORT)
		return false;
	node_behind(&choice->to.address, &resident);
	return is_remote_node(resident.identity);
}

/* Find the frontend that a flow goes to; false if it is none. Global, so that the verifier looks at
 * it once. */
__noinline int find_frontend(struct choice *choice)
{
	struct frontend_key key;

	if (!choice || is_martian(&choice->to.address))
		return false;
	key = choice->to;
	if (!read_frontend(&key, &choice->frontend)) {
		key.address = (struct address){};
		if (is_ipv4(&choice->to.address))
			map_ipv4(&key.address, 0);
		if (!read_frontend(&key, &choice->frontend) || !is_port_of_node(choice))
			return false;
	}
	choice->backend.service = choice->frontend.service;
	choice->backend.protocol = key.protocol;
	choice->backend.pad = 0;
	return true;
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
