/* Recognises the few HTTP messages that concern the end of a connection, and sends the HTTP/2
 * frames that make a client reconnect (library.h). */
#include <string.h>
#include <sys/socket.h>

#include "library.h"

/* Marks a response that Envoy has made up because the server is gone
 * (services/proxy/resources/chains.py). */
#define FAILURE_MARK    ":^^^^^^^^^^^^^^^^^^^^^^^^"
#define INSPECTED_BYTES 4096

#define HAS(start, bytes, text) memmem(start, bytes, text, sizeof(text) - 1)
#define STARTS(start, bytes, text)                                                                 \
	((bytes) >= sizeof(text) - 1 && !memcmp(start, text, sizeof(text) - 1))

enum { HEADERS = 1, RST_STREAM = 3, GOAWAY = 7, CONTINUATION = 9 }; /* frame types, RFC 9113 */
enum { END_HEADERS = 4, REFUSED_STREAM = 7, TLS_HANDSHAKE = 22 };

size_t output_bytes(struct output output)
{
	size_t bytes = 0;

	for (int i = 0; i < output.count; i++)
		bytes += output.parts[i].iov_len;
	return bytes;
}

static size_t smaller(size_t first, size_t second)
{
	return first < second ? first : second;
}

/* Copy up to `wanted` bytes from `offset` on; returns their number. */
static size_t copy(struct output output, size_t offset, uint8_t *to, size_t wanted)
{
	size_t copied = 0;

	for (int i = 0; i < output.count && copied < wanted; i++) {
		size_t skipped = smaller(offset, output.parts[i].iov_len);
		size_t bytes = smaller(output.parts[i].iov_len - skipped, wanted - copied);

		memcpy(to + copied, (const uint8_t *)output.parts[i].iov_base + skipped, bytes);
		offset -= skipped;
		copied += bytes;
	}
	return copied;
}

bool is_http2_preface(const void *start, size_t bytes)
{
	return STARTS(start, bytes, "PRI * HTTP/2.0\r\n");
}

/* Judge the first bytes that Envoy sends to a server. It uses the client's version of HTTP, and
 * under TLS names it in the ALPN extension. */
bool starts_http1(struct output output)
{
	uint8_t start[INSPECTED_BYTES];
	size_t bytes = copy(output, 0, start, sizeof(start));

	if (bytes && start[0] == TLS_HANDSHAKE)
		return HAS(start, bytes, "\010http/1.1");
	return !is_http2_preface(start, bytes);
}

bool is_http1_failure(struct output output)
{
	uint8_t start[INSPECTED_BYTES];
	size_t bytes = copy(output, 0, start, sizeof(start));

	return (STARTS(start, bytes, "HTTP/1.1 503") || STARTS(start, bytes, "HTTP/1.0 503")) &&
	       HAS(start, bytes, FAILURE_MARK);
}

static uint32_t payload_bytes(const uint8_t *header)
{
	return header[0] << 16 | header[1] << 8 | header[2];
}

/* Move the position past the first `bytes` of the output. */
void count_frames(struct frames *frames, struct output output, size_t bytes)
{
	for (size_t offset = 0, step; offset < bytes; offset += step) {
		if (frames->payload_left) {
			step = smaller(frames->payload_left, bytes - offset);
			frames->payload_left -= step;
			continue;
		}
		step = smaller(FRAME_HEADER_BYTES - frames->header_bytes, bytes - offset);
		copy(output, offset, frames->header + frames->header_bytes, step);
		frames->header_bytes += step;
		if (frames->header_bytes == FRAME_HEADER_BYTES) {
			frames->header_bytes = 0;
			frames->payload_left = payload_bytes(frames->header);
			frames->has_goaway |= frames->header[3] == GOAWAY;
			frames->has_started = true;
		}
	}
}

/* No frame may precede SETTINGS, or interrupt another frame or a header block. */
static bool may_insert_frame(const struct frames *frames)
{
	uint8_t type = frames->header[3], flags = frames->header[4];

	return frames->has_started && !frames->payload_left && !frames->header_bytes &&
	       ((type != HEADERS && type != CONTINUATION) || flags & END_HEADERS);
}

static void send_frame(int fd, const uint8_t *frame, ssize_t bytes)
{
	ssize_t sent = sendto(fd, frame, bytes, MSG_NOSIGNAL, NULL, 0);

	if (sent > 0 && sent < bytes) /* Envoy's next frame would be read as the rest */
		shutdown(fd, SHUT_RDWR);
}

/* Ask a client to finish its streams, and to open further ones on another connection. */
void send_goaway(int fd, struct frames *frames)
{
	static const uint8_t frame[17] = {0, 0, 8, GOAWAY, [9] = 0x7f, 0xff, 0xff, 0xff};

	if (frames->has_goaway || !may_insert_frame(frames))
		return;
	frames->has_goaway = true;
	send_frame(fd, frame, sizeof(frame));
}

static bool is_http2_failure(struct output output, size_t offset, const uint8_t *header)
{
	uint8_t block[INSPECTED_BYTES];
	size_t bytes = smaller(payload_bytes(header), sizeof(block));

	return header[3] == HEADERS &&
	       HAS(block, copy(output, offset + FRAME_HEADER_BYTES, block, bytes), FAILURE_MARK);
}

/* If the output starts with a marked response, refuse its stream first. The client then ignores the
 * response, and may repeat the request (RFC 9113, 8.7). Returns the offset of the next marked
 * response, at which this write must stop, or WHOLE. */
size_t refuse_failed_stream(int fd, struct frames *frames, struct output output)
{
	uint8_t header[FRAME_HEADER_BYTES],
	    reset[13] = {0, 0, 4, RST_STREAM, [12] = REFUSED_STREAM};

	if (frames->header_bytes)
		return FRAME_HEADER_BYTES - frames->header_bytes;
	for (size_t offset = frames->payload_left;
	     copy(output, offset, header, sizeof(header)) == sizeof(header);
	     offset += sizeof(header) + payload_bytes(header)) {
		if (!is_http2_failure(output, offset, header))
			continue;
		if (offset)
			return offset;
		send_goaway(fd, frames);
		memcpy(reset + 5, header + 5, 4); /* the stream's ID */
		send_frame(fd, reset, sizeof(reset));
	}
	return WHOLE;
}
