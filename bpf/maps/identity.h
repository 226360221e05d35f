/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Security identities that the programs know by number, and the ranges of the others.
 *
 * The numbers are Cilium's (its pkg/identity/numericidentity.go).
 */
#pragma once

#include <linux/types.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

enum identity {
	IDENTITY_UNKNOWN = 0,
	IDENTITY_HOST = 1,
	IDENTITY_WORLD = 2,
	IDENTITY_REMOTE_NODE = 6,
	IDENTITY_POD = 255,       /* a pod of another node that no policy here tells from others */
	IDENTITY_ALLOCATED = 256, /* the first that isn't reserved */
};

/* Scope: the bits of an identity from IDENTITY_SCOPE_SHIFT on. Only identities of scope 0 travel in
 * tunnels, whose key has 24 bits. */
enum identity_scope {
	IDENTITY_SCOPE_PREFIX = 1, /* prefixes outside of the cluster */
	IDENTITY_SCOPE_NODE = 2,   /* nodes with labels */
	IDENTITY_SCOPE_SHIFT = 24,
};

/* Tell whether an identity was allocated to pods; only such identities travel in tunnels. */
static __always_inline bool is_allocated(__u32 identity)
{
	return identity >= IDENTITY_ALLOCATED && !(identity >> IDENTITY_SCOPE_SHIFT);
}

static __always_inline bool is_pod(__u32 identity)
{
	return identity == IDENTITY_POD || is_allocated(identity);
}
