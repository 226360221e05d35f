// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Programs that put a frame back as it was and go on to another, for bench.services: a run that
 * BPF_PROG_TEST_RUN repeats would find the frame translated already, and take another path. */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define WORDS       8
#define SOURCE_PORT 34 /* its offset in a frame of IPv4 */

char _license[] SEC("license") = "Dual BSD/GPL";

struct original {
	__u64 frame[WORDS];
	__u64 next_port; /* 0: the frame keeps its own */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct original);
} original SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} subject_tc SEC(".maps"), subject_xdp SEC(".maps");

static __always_inline void restore(__u64 *frame, const __u64 *end)
{
	__u32 zero = 0;
	struct original *kept = bpf_map_lookup_elem(&original, &zero);

	if (!kept || frame + WORDS > end)
		return;
	__builtin_memcpy(frame, kept->frame, sizeof(kept->frame));
	if (kept->next_port) {
		*(__be16 *)((char *)frame + SOURCE_PORT) = bpf_htons(kept->next_port);
		kept->next_port++;
	}
}

SEC("tc")
int replay_tc(struct __sk_buff *ctx)
{
	restore((void *)(long)ctx->data, (void *)(long)ctx->data_end);
	bpf_tail_call(ctx, &subject_tc, 0);
	return TC_ACT_SHOT;
}

SEC("xdp")
int replay_xdp(struct xdp_md *ctx)
{
	restore((void *)(long)ctx->data, (void *)(long)ctx->data_end);
	bpf_tail_call(ctx, &subject_xdp, 0);
	return XDP_ABORTED;
}
