/* Closes a client's socket only when the client has stopped sending (RFC 9112, 9.6). Otherwise the
 * kernel would answer further data with a reset, and the client could lose its response. Envoy's
 * own delayed close cannot be used, because its timeout also cuts off slow downloads. */
#include <errno.h>
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "library.h"

#define MAX_LINGERING 1024
#define QUIET_SECONDS 3
#define TOTAL_SECONDS 30
#define BATCH         64

static struct lingering {
	int fd; /* 0: free */
	time_t since, heard;
} sockets[MAX_LINGERING];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t has_work = PTHREAD_COND_INITIALIZER;
static int epoll = -1, count;

static time_t now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC_COARSE, &time);
	return time.tv_sec;
}

static void release(struct lingering *each)
{
	/* cilia-proxy may hold a copy of the descriptor, which would keep it registered. */
	epoll_ctl(epoll, EPOLL_CTL_DEL, each->fd, NULL);
	close(each->fd);
	each->fd = 0;
	count--;
}

static void discard_input(struct lingering *each)
{
	static char unused[1 << 18]; /* MSG_TRUNC copies nothing */
	ssize_t bytes = recv(each->fd, unused, sizeof(unused), MSG_TRUNC | MSG_DONTWAIT);

	each->heard = now();
	if (!bytes || (bytes < 0 && errno != EAGAIN))
		release(each);
}

static void release_expired(time_t time)
{
	for (struct lingering *each = sockets; each < sockets + MAX_LINGERING; each++)
		if (each->fd &&
		    (time - each->heard > QUIET_SECONDS || time - each->since > TOTAL_SECONDS))
			release(each);
}

static void *serve(void *unused)
{
	for (time_t checked = 0;;) {
		struct epoll_event events[BATCH];
		int ready = epoll_wait(epoll, events, BATCH, 1000);

		pthread_mutex_lock(&lock);
		for (int i = 0; i < ready; i++)
			discard_input(events[i].data.ptr);
		if (checked != now())
			release_expired(checked = now());
		while (!count)
			pthread_cond_wait(&has_work, &lock);
		pthread_mutex_unlock(&lock);
	}
	return NULL;
}

static bool ensure_thread(void)
{
	pthread_t thread;

	if (epoll < 0 && (epoll = epoll_create1(EPOLL_CLOEXEC)) >= 0 &&
	    pthread_create(&thread, NULL, serve, NULL)) {
		close(epoll);
		epoll = -1;
	}
	return epoll >= 0;
}

/* Send a FIN, and take the descriptor over. Returns false if the caller must close it. */
bool linger(int fd)
{
	struct lingering *slot = sockets;
	struct linger reset = {};
	bool is_taken = false;

	getsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, &(socklen_t){sizeof(reset)});
	if (reset.l_onoff || shutdown(fd, SHUT_WR))
		return false;
	pthread_mutex_lock(&lock);
	if (count < MAX_LINGERING && ensure_thread()) {
		while (slot->fd)
			slot++;
		is_taken =
		    !epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {slot}});
	}
	if (is_taken) {
		*slot = (struct lingering){fd, now(), now()};
		count++;
		pthread_cond_signal(&has_work);
	}
	pthread_mutex_unlock(&lock);
	return is_taken;
}
