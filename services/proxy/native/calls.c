/* Replaces the functions of the C library with which Envoy uses its sockets (library.h). */
#include <errno.h>
#include <fcntl.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "library.h"

#define EXPORTED __attribute__((visibility("default")))

static __thread int event_loop = -1;

/* Put a socket behind one of Envoy's descriptors, and register it as Envoy does. */
static void replace_socket(int fd, int socket)
{
	struct epoll_event event = {EPOLLIN | EPOLLOUT | EPOLLET, {.fd = fd}};

	epoll_ctl(event_loop, EPOLL_CTL_DEL, fd, NULL);
	dup3(socket, fd, O_CLOEXEC);
	epoll_ctl(event_loop, EPOLL_CTL_ADD, fd, &event);
}

bool exchange_sockets(int first, int second)
{
	int spare = dup(first);

	if (spare < 0)
		return false;
	replace_socket(first, second);
	replace_socket(second, spare);
	close(spare);
	return true;
}

EXPORTED int accept4(int listener, __SOCKADDR_ARG address, socklen_t *bytes, int flags)
{
	struct sockaddr *peer = address.__sockaddr__;
	int fd = syscall(SYS_accept4, listener, peer, bytes, flags);

	if (fd >= 0 && peer && (peer->sa_family == AF_INET || peer->sa_family == AF_INET6))
		on_accept(fd, peer, *bytes);
	return fd;
}

/* Only Envoy's HTTP clusters set SO_RCVLOWAT (services/proxy/resources/clusters.py). */
EXPORTED int setsockopt(int fd, int level, int name, const void *value, socklen_t bytes)
{
	if (level == SOL_SOCKET && name == SO_RCVLOWAT)
		on_http_socket(fd, *(const int *)value);
	return syscall(SYS_setsockopt, fd, level, name, value, bytes);
}

EXPORTED int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t bytes)
{
	if (!on_connect(fd, address.__sockaddr__))
		return syscall(SYS_connect, fd, address.__sockaddr__, bytes);
	errno = EINPROGRESS;
	return -1;
}

EXPORTED ssize_t recv(int fd, void *buffer, size_t bytes, int flags)
{
	ssize_t result = syscall(SYS_recvfrom, fd, buffer, bytes, flags, NULL, NULL);

	return flags & MSG_PEEK ? result : on_read(fd, &(struct iovec){buffer, bytes}, result);
}

EXPORTED ssize_t readv(int fd, const struct iovec *parts, int count)
{
	return on_read(fd, parts, syscall(SYS_readv, fd, parts, count));
}

/* Write at most `limit` bytes, which makes Envoy call again for the rest. */
static ssize_t write_part(int fd, struct output output, size_t limit)
{
	size_t bytes = output.parts->iov_len < limit ? output.parts->iov_len : limit;

	return limit ? write(fd, output.parts->iov_base, bytes) : (ssize_t)output_bytes(output);
}

EXPORTED ssize_t send(int fd, const void *buffer, size_t bytes, int flags)
{
	struct output output = {&(struct iovec){(void *)buffer, bytes}, 1};
	size_t limit = before_write(fd, output);
	ssize_t result = limit == WHOLE ? syscall(SYS_sendto, fd, buffer, bytes, flags, NULL, 0)
					: write_part(fd, output, limit);

	on_write(fd, output, result);
	return result;
}

EXPORTED ssize_t writev(int fd, const struct iovec *parts, int count)
{
	struct output output = {parts, count};
	size_t limit = before_write(fd, output);
	ssize_t result =
	    limit == WHOLE ? syscall(SYS_writev, fd, parts, count) : write_part(fd, output, limit);

	on_write(fd, output, result);
	return result;
}

EXPORTED int close(int fd)
{
	return on_close(fd) && linger(fd) ? 0 : syscall(SYS_close, fd);
}

EXPORTED int epoll_ctl(int epoll, int operation, int fd, struct epoll_event *event)
{
	struct epoll_event copy = {};

	if (operation != EPOLL_CTL_DEL)
		copy = *event;
	copy.events = on_watch(fd, copy.events);
	return syscall(SYS_epoll_ctl, epoll, operation, fd, &copy);
}

EXPORTED int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout)
{
	int added = on_wait(timeout != 0, events, count / 2), ready;

	event_loop = epoll;
	ready = epoll_pwait(epoll, events + added, count - added, added ? 0 : timeout, NULL);
	return ready < 0 && added ? added : ready + added;
}
