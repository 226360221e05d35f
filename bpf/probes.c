// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Probes of optional kernel features (cilia/kernel/datapath/features.py). Each program is loaded
 * alone and run once, without being attached. The kernel has the feature if the program returns
 * 1. */
#include <linux/bpf.h>
#include <linux/errno.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/fib.h"
#include "lib/base/packet.h"
#include "lib/lookup/ipsec.h"
#include "lib/parse/offload.h"

char _license[] SEC("license") = "Dual BSD/GPL";

/* With `reads_offload` set, this loads only if programs may read struct sk_buff. */
SEC("tc")
int probe_offload(struct __sk_buff *ctx)
{
	struct packet packet = {};

	return !check_offload(ctx, &packet);
}

/* With `reads_ipsec` set, this loads only if programs may read the kernel's memory. */
SEC("tc")
int probe_ipsec(struct __sk_buff *ctx)
{
	return outbound_ipsec_version(ctx) && namespace_of(ctx);
}

/* The verifier accepts any flag of a helper, so only a call shows whether the kernel knows it. */
SEC("tc")
int probe_route_source(struct __sk_buff *ctx)
{
	struct bpf_fib_lookup route = {.family = AF_INET, .ifindex = LOOPBACK_IFINDEX};

	return bpf_fib_lookup(ctx, &route, sizeof(route), FIB_LOOKUP_SOURCE) != -EINVAL;
}
