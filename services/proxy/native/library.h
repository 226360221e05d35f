/* A library that cilia-proxy preloads into Envoy. It makes a client's HTTP connection and its
 * connection to the server end together, for which Envoy has neither a setting nor an extension
 * point (docs/internals/proxy.md). It decides nothing about policy, and never sends data to a
 * server.
 *
 * One worker thread owns a client's socket and the sockets to its server, so they need no lock. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/types.h>
#include <sys/uio.h>

#define FRAME_HEADER_BYTES 9
#define WHOLE              SIZE_MAX

/* The buffers of one write. */
struct output {
	const struct iovec *parts;
	int count;
};

/* The position in the HTTP/2 frames that a client has been sent. */
struct frames {
	uint32_t payload_left;
	uint8_t header[FRAME_HEADER_BYTES];
	uint8_t header_bytes;
	bool has_started, has_goaway;
};

/* pairs.c: events of Envoy's descriptors. Those of other descriptors are ignored. */
void on_accept(int fd, const void *peer, size_t bytes);
void on_http_socket(int fd, bool is_clear);
bool on_connect(int fd, const void *server);
uint32_t on_watch(int fd, uint32_t events);
ssize_t on_read(int fd, const struct iovec *first, ssize_t result);
size_t before_write(int fd, struct output output);
void on_write(int fd, struct output output, ssize_t result);
bool on_close(int fd);
int on_wait(bool is_idle, struct epoll_event *events, int count);

/* calls.c */
bool exchange_sockets(int first, int second);

/* messages.c */
size_t output_bytes(struct output output);
bool is_http2_preface(const void *start, size_t bytes);
bool starts_http1(struct output output);
bool is_http1_failure(struct output output);
void count_frames(struct frames *frames, struct output output, size_t bytes);
void send_goaway(int fd, struct frames *frames);
size_t refuse_failed_stream(int fd, struct frames *frames, struct output output);

/* linger.c */
bool linger(int fd);
