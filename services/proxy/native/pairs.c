/* Pairs each client's socket with its sockets to the server, and passes the end of one on to the
 * other (library.h).
 *
 * An end must not overtake the data that Envoy still buffers. It is therefore passed on only when
 * the pair has settled: Envoy's event loop has nothing left to do for it, and the last write was
 * complete.
 *
 * Envoy does not say for which client it connects. That is the client whose socket it has used
 * last, unless it takes a pipelined request from its buffer, which needs no system call. A pair
 * therefore needs matching addresses, and is certain only if no other client can be meant. */
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <sys/socket.h>

#include "library.h"

#define MAX_SOCKETS (1 << 20) /* only the entries in use take memory */
/* Envoy writes data one turn of its loop after it has read them. A busy loop is never idle. */
#define SETTLING_TURNS 8

enum role { OTHER, CLIENT, SERVER };

struct end {
	enum role role;
	bool has_read, has_written;
	bool is_reading; /* false while Envoy holds data that it cannot process yet */
	bool is_blocked; /* the last write was incomplete */
	bool is_clear;   /* a server's socket without TLS */
	bool is_certain; /* a server's socket that cannot belong to another client */
	struct end *client;
	/* A client has several servers while an HTTP/2 connection is full or drains. */
	LIST_HEAD(, end) servers;
	LIST_ENTRY(end) link; /* in `servers`, or for a client in `unsettled` */

	/* The remaining members are those of a client. */
	uint8_t turns_left; /* not 0 if and only if it is in `unsettled` */
	bool is_http1, is_clear_http2;
	bool has_lost_server;
	bool has_fin;    /* the client has closed its sending side */
	bool is_ending;  /* Envoy may read the end of the stream, and will then close */
	bool is_dropped; /* Envoy's output is discarded */
	struct frames frames;
	struct sockaddr_in6 source, destination; /* or sockaddr_in */
};

static struct end ends[MAX_SOCKETS];
/* The clients for which Envoy may still have work: an end to pass on, or a buffered request. */
static __thread LIST_HEAD(, end) unsettled;
/* The client whose pair Envoy has used last in this turn of the loop, and at which of its ends. */
static __thread struct end *current;
static __thread enum role current_role;

static struct end *find(int fd)
{
	return fd >= 0 && fd < MAX_SOCKETS && ends[fd].client ? &ends[fd] : NULL;
}

static int fd_of(const struct end *end)
{
	return end - ends;
}

static void set_current(const struct end *end)
{
	current = end->client;
	current_role = end->role;
}

static bool has_end(const struct end *client)
{
	return client->has_fin || client->has_lost_server;
}

static void unsettle(struct end *client)
{
	if (!client->turns_left)
		LIST_INSERT_HEAD(&unsettled, client, link);
	client->turns_left = SETTLING_TURNS;
}

static void note_activity(struct end *client)
{
	if (has_end(client))
		unsettle(client);
}

/* Wake Envoy, and let it read the end of the stream. This does not suit a client, because the
 * kernel would answer its further data with a reset. */
static void end_server(struct end *server)
{
	server->is_ending = true;
	shutdown(fd_of(server), SHUT_RD);
}

static bool has_unread_data(const struct end *end)
{
	int bytes = 0;

	return !ioctl(fd_of(end), FIONREAD, &bytes) && bytes;
}

/* Pass on the ends of a pair that has settled; returns true if the client's connection is over. */
static bool settle(struct end *client)
{
	bool has_sent_all = client->has_fin && client->is_reading;
	struct end *server;

	LIST_FOREACH (server, &client->servers, link) {
		if (!has_sent_all || !server->has_written)
			continue;
		if (!client->is_http1)
			return true;
		if (!server->is_blocked)
			shutdown(fd_of(server), SHUT_WR);
	}
	if (!LIST_EMPTY(&client->servers))
		return false;
	if (client->is_blocked) /* without HTTP, Envoy passes on a half close itself */
		return has_sent_all && !client->has_lost_server;
	if (client->is_clear_http2 &&
	    !client->has_fin) /* streams may still wait for flow control */
		send_goaway(fd_of(client), &client->frames);
	return client->has_fin || (client->is_http1 && !has_unread_data(client));
}

/* Add up to `count` events that make Envoy read the end of a client; returns their number. */
int on_wait(bool is_idle, struct epoll_event *events, int count)
{
	struct end *client = LIST_FIRST(&unsettled), *next;
	int added = 0;

	current = NULL;
	for (; client && added < count; client = next) {
		next = LIST_NEXT(client, link);
		if (!is_idle && --client->turns_left)
			continue;
		client->turns_left = 0;
		LIST_REMOVE(client, link);
		if (has_end(client) && !client->is_ending && settle(client)) {
			client->is_ending = true;
			events[added++] = (struct epoll_event){EPOLLIN, {.fd = fd_of(client)}};
		}
	}
	return added;
}

void on_accept(int fd, const void *peer, size_t bytes)
{
	if (fd >= MAX_SOCKETS)
		return;
	ends[fd] = (struct end){.role = CLIENT, .client = &ends[fd]};
	memcpy(&ends[fd].source, peer, bytes);
	getsockname(fd, &ends[fd].destination, &(socklen_t){sizeof(ends[fd].destination)});
}

void on_http_socket(int fd, bool is_clear)
{
	if (fd >= 0 && fd < MAX_SOCKETS && ends[fd].role == OTHER)
		ends[fd] = (struct end){.role = SERVER, .is_clear = is_clear};
}

static bool is_same_host(const void *first, const void *second)
{
	const struct sockaddr_in6 *first6 = first, *second6 = second;
	const struct sockaddr_in *first4 = first, *second4 = second;

	if (first4->sin_family != second4->sin_family)
		return false;
	return first4->sin_family == AF_INET
		   ? first4->sin_addr.s_addr == second4->sin_addr.s_addr
		   : IN6_ARE_ADDR_EQUAL(&first6->sin6_addr, &second6->sin6_addr);
}

/* Envoy connects from its client's address, but from another port. */
static bool has_addresses(const struct end *client, const void *source, const void *server)
{
	return is_same_host(&client->source, source) &&
	       is_same_host(&client->destination, server) &&
	       client->destination.sin6_port == ((const struct sockaddr_in *)server)->sin_port;
}

/* Return a client besides `current` for whose buffered request Envoy may be connecting, or NULL. */
static struct end *find_rival(const void *source, const void *server)
{
	struct end *client;

	LIST_FOREACH (client, &unsettled, link)
		if (client != current && !client->is_reading &&
		    has_addresses(client, source, server))
			break;
	return client;
}

/* Leave an HTTP/1 client with one server connection; returns true if `next` has got the old one.
 *
 * If several clients are the first to reach a server, Envoy moves each of them to another pool for
 * its second request. That must not interrupt an authentication such as NTLM. In any doubt the
 * client goes on with the new connection, because the old one may be another client's. */
static bool hand_over(struct end *old, struct end *next)
{
	if (old->is_ending || !old->is_certain || !next->is_certain)
		return false;
	bool is_kept = old->is_clear && next->is_clear &&
		       !poll(&(struct pollfd){.fd = fd_of(old), .events = POLLIN}, 1, 0) &&
		       exchange_sockets(fd_of(old), fd_of(next));

	end_server(old);
	return is_kept;
}

/* Return true if the socket is connected already.
 *
 * Envoy connects while it handles a request, or the end of the previous connection to the server.
 * It has no retries, which would connect from a timer. */
bool on_connect(int fd, const void *server)
{
	struct sockaddr_in6 source = {};
	struct end *client, *rival, *old;

	if (fd < 0 || fd >= MAX_SOCKETS || ends[fd].role != SERVER || ends[fd].client)
		return false;
	getsockname(fd, &source, &(socklen_t){sizeof(source)});
	rival = find_rival(&source, server);
	client = current && has_addresses(current, &source, server) ? current : rival;
	if (!client)
		return false;
	old = LIST_FIRST(&client->servers);
	ends[fd].client = client;
	ends[fd].is_certain = !rival && current_role == CLIENT;
	LIST_INSERT_HEAD(&client->servers, &ends[fd], link);
	return old && client->is_http1 && hand_over(old, &ends[fd]);
}

/* Return the events to wait for. With EPOLLRDHUP, a FIN would make Envoy drop a pending request. */
uint32_t on_watch(int fd, uint32_t events)
{
	struct end *end = find(fd);

	if (!end || end->role != CLIENT || !end->has_read)
		return events;
	end->is_reading = events & EPOLLIN;
	note_activity(end);
	return end->is_ending ? events : events & ~EPOLLRDHUP;
}

/* Return the result that Envoy gets. It sees a client's end only when the pair has settled. */
ssize_t on_read(int fd, const struct iovec *first, ssize_t result)
{
	struct end *end = find(fd);

	if (!end)
		return result;
	set_current(end);
	if (end->role == CLIENT && end->is_ending)
		return 0;
	if (end->role == CLIENT && result > 0 && !end->has_read) {
		size_t bytes = first->iov_len < (size_t)result ? first->iov_len : (size_t)result;

		end->has_read = end->is_reading = true;
		end->is_clear_http2 = is_http2_preface(first->iov_base, bytes);
	} else if (end->role == CLIENT && !result) {
		end->has_fin = true;
		/* After a FIN, a read does not report a reset, but poll does. */
		if (end->has_read && !poll(&(struct pollfd){.fd = fd}, 1, 0)) {
			errno = EAGAIN;
			result = -1;
		}
	}
	note_activity(current);
	return result;
}

/* Return how many bytes of the output may be written at once. 0 means that it is discarded. */
size_t before_write(int fd, struct output output)
{
	struct end *end = find(fd);

	if (!end || end->role != CLIENT || (!end->has_lost_server && LIST_EMPTY(&end->servers)))
		return WHOLE;
	if (end->is_clear_http2)
		return refuse_failed_stream(fd, &end->frames, output);
	end->is_dropped |= end->has_lost_server && !end->is_blocked && is_http1_failure(output);
	return end->is_dropped ? 0 : WHOLE;
}

void on_write(int fd, struct output output, ssize_t result)
{
	struct end *end = find(fd);

	if (!end)
		return;
	set_current(end);
	if (end->role == CLIENT && !end->is_reading) /* a buffered request may follow a response */
		unsettle(end);
	end->is_blocked = result < (ssize_t)output_bytes(output);
	if (result > 0) {
		if (end->role == SERVER && !end->has_written)
			end->client->is_http1 = starts_http1(output);
		if (end->is_clear_http2)
			count_frames(&end->frames, output, result);
		end->has_written = true;
	}
	note_activity(end->client);
}

/* Return true if the peer is a client that may still send, and may not have read its response. */
bool on_close(int fd)
{
	struct end *end, *server;
	bool may_send;

	if (fd < 0 || fd >= MAX_SOCKETS || ends[fd].role == OTHER)
		return false;
	end = &ends[fd];
	if (end->role == CLIENT) {
		LIST_FOREACH (server, &end->servers, link) {
			server->client = NULL;
			end_server(server);
		}
		if (end->turns_left)
			LIST_REMOVE(end, link);
		if (current == end)
			current = NULL;
	} else if (end->client) {
		LIST_REMOVE(end, link);
		set_current(end);
		current->has_lost_server = true;
		note_activity(current);
	}
	may_send = end->role == CLIENT && end->has_written && !end->has_fin;
	memset(end, 0, sizeof(*end));
	return may_send;
}
