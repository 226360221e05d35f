/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Which addresses and ports must be encrypted. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "maps/address.h"
#include "maps/encrypted.h"
#include "maps/ipcache.h"

/* Return the enum encrypted_kind of an address. */
__noinline __u32 encrypted_kind_of(const struct address *address)
{
	struct ipcache_key key = {.prefixlen = 128};
	const __u32 *kind;

	if (!address)
		return ENCRYPTED_NONE;
	key.address = *address;
	kind = bpf_map_lookup_elem(&cilia_encrypted, &key);
	return kind ? *kind : ENCRYPTED_NONE;
}

static __always_inline bool is_wireguard_port(__be16 port)
{
	return wireguard_port && (__u16)(bpf_ntohs(port) - wireguard_port) < 2;
}

/* Return true if node-to-node encryption leaves a TCP port in clear text. */
static __always_inline bool is_exempt_port(__be16 port)
{
	for (int i = 0; i < EXEMPT_PORTS && exempt_ports[i]; i++)
		if (exempt_ports[i] == port)
			return true;
	return false;
}
