/* SPDX-License-Identifier: Apache-2.0 */
/* The CNI plugin. It forwards a container runtime's request to the node's agent
 * (services/agent/features/cni), and prints the agent's response. It handles VERSION and STATUS
 * itself. If the agent does not respond, the plugin saves a DEL on disk for the agent to execute
 * later, and fails all other commands. Podman also runs it as a hook, with the agent's socket as an
 * argument and a container's state on stdin.
 *
 *	request   "<bytes of environment> <bytes of configuration>\n", then the CNI_* variables,
 *	          each terminated by NUL, then the unchanged configuration
 *	response  "<exit status>\n", then the text for stdout, up to the end of the stream
 *
 * The plugin keeps both directions of the connection open while it waits. If it is killed, the
 * agent sees the connection close, and undoes the request.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#define AGENT_SOCKET             "/run/cilia/agent.cni"
#define DELETIONS                "/var/lib/cilia/deletions"
#define VERSIONS                 "\"0.3.0\",\"0.3.1\",\"0.4.0\",\"1.0.0\",\"1.1.0\""
#define NEWEST_VERSION           "1.1.0"
#define MAX_BYTES                (1 << 20)
#define TIMEOUT_SECONDS          60
#define DELETION_TIMEOUT_SECONDS 5

/* Codes of the specification, "Well-known Error Codes". */
enum code {
	INVALID_ENVIRONMENT = 4,
	IO_FAILURE = 5,
	DECODING_FAILURE = 6,
	TRY_AGAIN_LATER = 11,
};

struct text {
	char *bytes;
	size_t size;
};

static char version[16] = NEWEST_VERSION;

static int fail(enum code code, const char *message, const char *details)
{
	printf("{\"cniVersion\":\"%s\",\"code\":%d,\"msg\":\"%s\",\"details\":\"%s\"}\n", version,
	       code, message, details);
	return 1;
}

static const char *end_of_string(const char *at)
{
	while (*at && *at != '"')
		at += *at == '\\' && at[1] ? 2 : 1;
	return at;
}

static const char *skip_space(const char *at)
{
	return at + strspn(at, " \t\r\n");
}

/* Copy the top-level string member `name` of the JSON configuration to `value`, which is unchanged
 * if there is no such member. Nested objects are ignored, because a pod's owner can control them.
 * Return false if the text is not a JSON object, or if the string is too long, has an escape, or is
 * not printable ASCII.
 */
static bool read_member(const char *at, const char *name, char *value, size_t size)
{
	int depth = 0;

	at = skip_space(at);
	if (*at != '{')
		return false;
	for (; *at; at++) {
		if (*at == '{' || *at == '[')
			depth++;
		if ((*at == '}' || *at == ']') && !--depth)
			return !*skip_space(at + 1);
		if (*at != '"')
			continue;

		const char *text = at + 1, *end = end_of_string(text), *next;
		bool is_wanted =
		    (size_t)(end - text) == strlen(name) && !memcmp(text, name, end - text);

		if (!*end)
			return false;
		at = end;
		next = skip_space(end + 1);
		if (depth != 1 || *next != ':' || !is_wanted)
			continue;
		text = skip_space(next + 1);
		if (*text++ != '"')
			continue;
		end = end_of_string(text);
		if (!*end || (size_t)(end - text) >= size)
			return false;
		for (const char *each = text; each < end; each++)
			if (*each < ' ' || *each > '~' || *each == '\\')
				return false;
		memcpy(value, text, end - text);
		value[end - text] = '\0';
		at = end;
	}
	return false;
}

static bool append(struct text *text, const char *bytes, size_t size)
{
	char *larger = realloc(text->bytes, text->size + size + 1);

	if (!larger)
		return false;
	memcpy(larger + text->size, bytes, size);
	text->bytes = larger;
	text->size += size;
	larger[text->size] = '\0';
	return true;
}

/* Read until end of file. Return false on an error, or if the data exceeds MAX_BYTES. */
static bool append_from(struct text *text, int fd)
{
	char buffer[65536];
	ssize_t size;

	while ((size = read(fd, buffer, sizeof(buffer))) > 0)
		if (text->size + size > MAX_BYTES || !append(text, buffer, size))
			return false;
	return !size;
}

static bool write_all(int fd, const struct text *text)
{
	for (size_t done = 0; done < text->size;) {
		ssize_t size = write(fd, text->bytes + done, text->size - done);

		if (size <= 0)
			return false;
		done += size;
	}
	return true;
}

/* Send a request to the agent. Return false if it is not running or does not respond in time. */
static bool ask_agent(const char *path, const struct text *request, int seconds,
		      struct text *answer)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	struct timeval timeout = {.tv_sec = seconds};
	int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	bool is_answered;

	if (fd < 0 || strlen(path) >= sizeof(address.sun_path))
		return false;
	strcpy(address.sun_path, path);
	setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof(timeout));
	setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof(timeout));
	is_answered = !connect(fd, (struct sockaddr *)&address, sizeof(address)) &&
		      write_all(fd, request) && append_from(answer, fd) && answer->size &&
		      strchr(answer->bytes, '\n');
	close(fd);
	return is_answered;
}

static void make_directories(char *path)
{
	for (char *at = path + 1; *at; at++) {
		if (*at != '/')
			continue;
		*at = '\0';
		mkdir(path, 0700);
		*at = '/';
	}
	mkdir(path, 0700);
}

/* Save a DEL request for the agent, atomically and durably. A repeated request replaces it. */
static bool keep_deletion(char *directory, const struct text *request)
{
	uint64_t hash = 0xcbf29ce484222325; /* FNV-1a */
	char path[4128], fresh[4160];
	bool is_kept;
	int fd;

	for (size_t i = 0; i < request->size; i++)
		hash = (hash ^ (unsigned char)request->bytes[i]) * 0x100000001b3;
	make_directories(directory);
	snprintf(path, sizeof(path), "%s/%016llx.del", directory, (unsigned long long)hash);
	snprintf(fresh, sizeof(fresh), "%s.%d", path, getpid());
	fd = open(fresh, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
	if (fd < 0)
		return false;
	is_kept = write_all(fd, request) && !fsync(fd);
	is_kept = !close(fd) && is_kept && !rename(fresh, path);
	if (!is_kept)
		unlink(fresh);
	fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
	is_kept = fd >= 0 && !fsync(fd) && is_kept;
	close(fd);
	return is_kept;
}

int main(int count, char **arguments)
{
	char agent[108] = AGENT_SOCKET, deletions[4096] = DELETIONS, head[64];
	const char *command = getenv("CNI_COMMAND");
	struct text environment = {0}, configuration = {0}, request = {0}, answer = {0};
	bool is_deletion = command && !strcmp(command, "DEL");
	int seconds = is_deletion ? DELETION_TIMEOUT_SECONDS : TIMEOUT_SECONDS;

	signal(SIGPIPE, SIG_IGN);
	if (count > 1)
		snprintf(agent, sizeof(agent), "%s", arguments[1]);
	for (char **each = environ; *each; each++)
		if (!strncmp(*each, "CNI_", 4) && !append(&environment, *each, strlen(*each) + 1))
			return fail(IO_FAILURE, "out of memory", "");
	if (!append(&configuration, "", 0) || !append_from(&configuration, STDIN_FILENO))
		return fail(IO_FAILURE,
			    "the configuration on stdin is unreadable, or is larger than 1 MiB",
			    "");
	if (command && !strcmp(command, "VERSION")) {
		read_member(configuration.bytes, "cniVersion", version, sizeof(version));
		printf("{\"cniVersion\":\"%s\",\"supportedVersions\":[" VERSIONS "]}\n", version);
		return 0;
	}
	if (!command || !*command)
		return fail(INVALID_ENVIRONMENT, "CNI_COMMAND is missing",
			    "this plugin must be run by a container runtime");
	if (!read_member(configuration.bytes, "cniVersion", version, sizeof(version)) ||
	    !read_member(configuration.bytes, "socket", agent, sizeof(agent)) ||
	    !read_member(configuration.bytes, "deletions", deletions, sizeof(deletions)))
		return fail(DECODING_FAILURE,
			    "the configuration on stdin is not a JSON object, or has an invalid "
			    "cniVersion, socket or deletions",
			    "");
	/* containerd 2 reports a failed or slow STATUS to kubelet, and the Node becomes NotReady.
	 * Kubernetes then removes its pods from Services and evicts them, although they need no
	 * agent. The agent installs the configuration only once it is ready, and a failed ADD
	 * gives its own reason.
	 */
	if (!strcmp(command, "STATUS"))
		return 0;

	snprintf(head, sizeof(head), "%zu %zu\n", environment.size, configuration.size);
	if (!append(&request, head, strlen(head)) ||
	    !append(&request, environment.bytes, environment.size) ||
	    !append(&request, configuration.bytes, configuration.size))
		return fail(IO_FAILURE, "out of memory", "");
	if (ask_agent(agent, &request, seconds, &answer)) {
		fputs(strchr(answer.bytes, '\n') + 1, stdout);
		return fflush(stdout) ? 1 : atoi(answer.bytes);
	}
	if (is_deletion)
		return keep_deletion(deletions, &request)
			   ? 0
			   : fail(IO_FAILURE,
				  "cilia-agent does not respond, and the deletion could not be "
				  "saved for later",
				  deletions);
	return fail(TRY_AGAIN_LATER, "cilia-agent on this node is not running, or does not respond",
		    agent);
}
