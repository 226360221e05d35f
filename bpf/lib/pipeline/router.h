/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Router stage: keeps a router pod from using an address that a pod may get. The policy stage
 * cannot check this, because from_uplink has that stage too, and has no room for another map. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/drop.h"
#include "maps/pod_pool.h"

__noinline enum stage stage_router(struct __sk_buff *ctx, struct pipeline *state)
{
	struct ipcache_key key = {.prefixlen = 128};
	const __u32 *is_pooled;

	if (!state)
		return STAGE_DONE;
	key.address = state->packet.source;
	is_pooled = bpf_map_lookup_elem(&cilia_pod_pools, &key);
	if (is_pooled && !*is_pooled)
		return STAGE_STORE;
	return done(state, drop(ctx, &state->packet, &state->info, -DROP_INVALID_SOURCE));
}
