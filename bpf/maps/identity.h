/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Reserved security identities, and the ranges of all other identities.
 *
 * The numbers match Cilium's (pkg/identity/numericidentity.go in its repository). */
#pragma once

#include <linux/types.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

enum identity {
	IDENTITY_UNKNOWN = 0,
	IDENTITY_HOST = 1,
	IDENTITY_WORLD = 2,
	IDENTITY_HEALTH = 4, /* the endpoint that sends and answers a node's health probes */
	IDENTITY_REMOTE_NODE = 6,
	IDENTITY_WORLD_IPV4 = 9,
	IDENTITY_WORLD_IPV6 = 10,
	IDENTITY_POD = 255,       /* a pod of another node whose identity no local policy selects */
	IDENTITY_ALLOCATED = 256, /* first identity that is not reserved */
};

/* The scope of an identity is its bits from IDENTITY_SCOPE_SHIFT upwards. Only identities of scope
 * 0 are sent through tunnels, because the tunnel key has 24 bits. */
enum identity_scope {
	IDENTITY_SCOPE_PREFIX = 1, /* CIDR prefixes outside the cluster */
	IDENTITY_SCOPE_NODE = 2,   /* nodes with labels */
	IDENTITY_SCOPE_SHIFT = 24,
};

/* Return true if an identity was allocated to pods. A pod's packets carry only such identities
 * through tunnels. */
static __always_inline bool is_allocated(__u32 identity)
{
	return identity >= IDENTITY_ALLOCATED && !(identity >> IDENTITY_SCOPE_SHIFT);
}

static __always_inline bool is_pod(__u32 identity)
{
	return identity == IDENTITY_POD || is_allocated(identity);
}
