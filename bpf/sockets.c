// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The cgroup programs for socket load balancing; see lib/socket/translate.h. They share the maps of
 * cilia.c. An IPv6 socket specifies an IPv4 peer as an IPv4-mapped address, which is also the form
 * that the maps use. */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/socket/translate.h"

#define REFUSE  0
#define PROCEED 1

char _license[] SEC("license") = "Dual BSD/GPL";

typedef int translation(struct bpf_sock_addr *ctx, struct peer *peer);

static __always_inline int rewrite4(struct bpf_sock_addr *ctx, translation translate)
{
	struct peer peer = {.port = ctx->user_port};
	int result;

	map_ipv4(&peer.address, ctx->user_ip4);
	result = translate(ctx, &peer);
	if (result > 0) {
		ctx->user_ip4 = ipv4_of(&peer.address);
		ctx->user_port = peer.port;
	}
	return result;
}

static __always_inline int rewrite6(struct bpf_sock_addr *ctx, translation translate)
{
	volatile struct bpf_sock_addr *fields = ctx; /* the verifier requires 32-bit accesses */
	struct peer peer = {.port = ctx->user_port};
	int result;

	for (int i = 0; i < 4; i++)
		words_of(&peer.address)[i] = fields->user_ip6[i];
	result = translate(ctx, &peer);
	if (result > 0) {
		for (int i = 0; i < 4; i++)
			fields->user_ip6[i] = word_of(&peer.address, i);
		ctx->user_port = peer.port;
	}
	return result;
}

static __always_inline int verdict_of(int result)
{
	if (result >= 0)
		return PROCEED;
	bpf_set_retval(result);
	return REFUSE;
}

SEC("cgroup/connect4")
int connect4(struct bpf_sock_addr *ctx)
{
	if (ctx->user_ip4 == bpf_htonl(SOCKET_PROBE_ADDRESS) && !ctx->user_port &&
	    is_node_socket(ctx))
		return verdict_of(-EALREADY);
	return verdict_of(rewrite4(ctx, translate_connect));
}

SEC("cgroup/connect6")
int connect6(struct bpf_sock_addr *ctx)
{
	return verdict_of(rewrite6(ctx, translate_connect));
}

SEC("cgroup/sendmsg4")
int sendmsg4(struct bpf_sock_addr *ctx)
{
	return verdict_of(rewrite4(ctx, translate_datagram));
}

SEC("cgroup/sendmsg6")
int sendmsg6(struct bpf_sock_addr *ctx)
{
	return verdict_of(rewrite6(ctx, translate_datagram));
}

SEC("cgroup/recvmsg4")
int recvmsg4(struct bpf_sock_addr *ctx)
{
	rewrite4(ctx, reverse_translate);
	return PROCEED;
}

SEC("cgroup/recvmsg6")
int recvmsg6(struct bpf_sock_addr *ctx)
{
	rewrite6(ctx, reverse_translate);
	return PROCEED;
}

SEC("cgroup/getpeername4")
int getpeername4(struct bpf_sock_addr *ctx)
{
	rewrite4(ctx, reverse_translate);
	return PROCEED;
}

SEC("cgroup/getpeername6")
int getpeername6(struct bpf_sock_addr *ctx)
{
	rewrite6(ctx, reverse_translate);
	return PROCEED;
}

SEC("cgroup/sock_release")
int release(struct bpf_sock *ctx)
{
	if (ctx->protocol == IPPROTO_UDP && bpf_sk_storage_get(&socket_connections, ctx, NULL, 0))
		delete_udp_backend(bpf_get_socket_cookie(ctx));
	return PROCEED;
}
