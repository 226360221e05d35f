/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The node's network devices by index, except those of ordinary pods.
 *
 * Writer: the agent. It adds a device after it has attached the programs, so a device that is not
 * in this map may have none. Readers: from_pod, for each packet that it routes, and the programs at
 * the uplinks. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum device_role {
	DEVICE_UNKNOWN = 0, /* not in the map: the agent has not seen the device yet */
	DEVICE_IGNORED = 1, /* has no programs; the host's stack handles its traffic */
	DEVICE_UPLINK = 2,  /* has from_uplink and to_uplink */
	/* A bridge for the host's other containers or virtual machines. It has the same programs,
	 * but flows from pods to its own network use the host's stack and are not masqueraded. */
	DEVICE_BRIDGE = 3,
	/* The link of a router pod (lib/lookup/router.h). The entry is that pod's permission, and
	 * has its addresses. */
	DEVICE_ROUTER = 4,
};

enum l3_kind {
	L3_OTHER = 1,
	L3_WIREGUARD = 2, /* one of Cilia's own WireGuard devices */
	L3_IPSEC = 3,     /* an xfrm or VTI interface */
};

struct device {
	/* Masquerading addresses, for kernels that do not return a route's source; 0: none. */
	struct address ipv4;
	struct address ipv6;
	__u8 role;  /* enum device_role */
	__u8 is_l3; /* enum l3_kind if its packets have no Ethernet header, or else 0 */
	__u8 pad[2];
};

_Static_assert(sizeof(struct device) == 36, "device");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct device);
} cilia_devices SEC(".maps");
