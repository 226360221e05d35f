/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The devices on which the host firewall believes a source address. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"

/* Return true if a located peer is a remote pod whose packets may arrive outside the tunnel. */
static __always_inline bool is_routed_pod(const struct location *peer)
{
	return is_native && is_pod(peer->identity) && !peer->ifindex &&
	       (!peer->tunnel || is_switching_path());
}

/* Return true if packets of a located peer are not expected on a device. */
__noinline bool is_misplaced(__u32 ifindex, const struct location *peer)
{
	if (!peer)
		return true;
	if (peer->ifindex)
		return peer->ifindex != ifindex;
	if (ifindex == overlay_ifindex)
		return false;
	if (is_routed_pod(peer))
		return device_role(ifindex) != DEVICE_UPLINK;
	return peer->identity == IDENTITY_HOST || is_pod(peer->identity) ||
	       (peer->tunnel && !is_switching_path());
}
