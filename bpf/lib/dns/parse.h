/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Parser of a DNS message's question and answer section (RFC 1035, 4.1). */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/copy.h"
#include "lib/scratch/dns.h"
#include "maps/dns_event.h"
#include "maps/dns_proxy.h"

#define DNS_MAX_NAME      253 /* characters, without the final dot */
#define DNS_MAX_TTL       (7 * 86400)
#define DNS_NAME_STEPS    256 /* 128 labels, and a pointer before each */
#define DNS_POINTER       0xc000
#define DNS_RECORD_HEADER 10 /* type, class, TTL and length */
#define DNS_CLASS_IN      1

/* Offsets in a message. */
enum dns_header {
	DNS_ID = 0,
	DNS_FLAGS = 2,
	DNS_QUESTIONS = 4,
	DNS_ANSWERS = 6,
	DNS_AUTHORITIES = 8,
	DNS_ADDITIONALS = 10,
	DNS_HEADER_BYTES = 12,
};

enum dns_flag {
	DNS_RESPONSE = 0x8000,
	DNS_OPCODE = 0x7800,
	DNS_TRUNCATED = 0x0200,
	DNS_RECURSION_DESIRED = 0x0100,
	DNS_RECURSION_AVAILABLE = 0x0080,
	DNS_RCODE = 0x000f,
	DNS_SERVFAIL = 2,
};

enum dns_type {
	DNS_A = 1,
	DNS_CNAME = 5,
	DNS_AAAA = 28,
	DNS_OPT = 41,
};

static __always_inline __u8 *bytes_at(struct dns_message *message, __u32 offset)
{
	return &message->byte[bounded(offset, DNS_LIMIT_BYTES)];
}

static __always_inline __u32 field_at(struct dns_message *message, __u32 offset)
{
	const __u8 *bytes = bytes_at(message, offset);

	return bytes[0] << 8 | bytes[1];
}

/* Maps each byte of a label to its character in a struct dns_text. The section is explicit, because
 * clang 14 generates invalid BTF for the table in a string section. */
static const char LABEL_TEXT[256 + 1] SEC(".rodata") =
    "?????????????????????????????????????????????"
    "-??0123456789??????"
    "?abcdefghijklmnopqrstuvwxyz????_?abcdefghijklmnopqrstuvwxyz?????"
    "????????????????????????????????????????????????????????????????"
    "????????????????????????????????????????????????????????????????";

static __always_inline long follow_pointer(struct dns_message *message)
{
	struct name_reader *reader = &message->reader;
	__u32 target = field_at(message, reader->offset - 1) ^ DNS_POINTER;

	/* A reserved kind of label leaves high bits in `target`, and fails here too. */
	if (reader->offset >= message->bytes || target >= reader->start ||
	    target < DNS_HEADER_BYTES)
		return LOOP_BREAK;
	if (!reader->end)
		reader->end = reader->offset + 1;
	if (target == DNS_HEADER_BYTES && !reader->length) {
		reader->hash = message->question;
		reader->is_complete = true;
		return LOOP_BREAK;
	}
	reader->offset = reader->start = target;
	return LOOP_CONTINUE;
}

/* Append a label of `bytes` to the name's hash, and to its text. The loop has no branch that
 * depends on the label, because the verifier would follow each. */
static __always_inline void append_label(struct dns_message *message, __u32 bytes)
{
	struct name_reader *reader = &message->reader;
	__u8 *text = &message->text[bounded(reader->length, sizeof(struct dns_text))];
	const __u8 *label = bytes_at(message, reader->offset);
	__u64 hash = mix_hash(reader->hash, bytes << 8);
	__s64 left = bounded(bytes, DNS_MAX_LABEL + 1);

	reader->offset += bytes;
	reader->length += bytes;
#pragma nounroll
	while (left > 0) {
		__u64 byte = *label++, character = LABEL_TEXT[byte];

		*text++ = character;
		/* Only letters have both bits 0x40 and 0x20. The second means lower case. */
		hash = hash * HASH_PRIME + (byte | (character >> 1 & character & 0x20));
		left--;
		barrier_var(left); /* keep `> 0`: Linux 6.1 derives no bound from `!= 0` */
	}
	reader->hash = hash;
}

static long read_label(__u32 step, struct dns_loop *loop)
{
	struct dns_message *message = &loop->dns->message;
	struct name_reader *reader = &message->reader;
	__u32 bytes;

	(void)step;
	if (reader->offset >= message->bytes)
		return LOOP_BREAK;
	bytes = *bytes_at(message, reader->offset++);
	if (bytes > DNS_MAX_LABEL)
		return follow_pointer(message);
	if (!bytes) {
		if (!reader->end)
			reader->end = reader->offset;
		reader->is_complete = true;
		return LOOP_BREAK;
	}
	if (reader->length)
		message->text[bounded(reader->length++, sizeof(struct dns_text))] = '.';
	if (reader->length + bytes > DNS_MAX_NAME)
		return LOOP_BREAK;
	append_label(message, bytes); /* if it passes the end, the next step fails */
	return LOOP_CONTINUE;
}

/* Read the name at `offset`; returns the offset after it, or 0 if it is malformed. */
__noinline __u32 read_name(struct dns_context *dns, __u32 offset)
{
	struct dns_loop loop;

	if (!dns)
		return 0;
	loop.dns = dns;
	dns->message.reader = (struct name_reader){.hash = 1, .offset = offset, .start = offset};
	bpf_loop(DNS_NAME_STEPS, read_label, &loop, 0);
	return dns->message.reader.is_complete ? dns->message.reader.end : 0;
}

/* Read the question into `dns->name`; returns false unless the message has exactly one. */
__noinline bool parse_question(struct dns_context *dns, __u32 is_answer)
{
	struct dns_message *message;
	__u32 end;

	if (!dns)
		return false;
	message = &dns->message;
	if (message->bytes < DNS_HEADER_BYTES || field_at(message, DNS_QUESTIONS) != 1 ||
	    !(field_at(message, DNS_FLAGS) & DNS_RESPONSE) != !is_answer)
		return false;
	__builtin_memset(message->text, 0, sizeof(dns->name));
	end = read_name(dns, DNS_HEADER_BYTES);
	copy_words(&dns->name, message->text, sizeof(dns->name));
	dns->name_length = message->reader.length;
	message->question = message->reader.hash;
	message->question_end = end + 4; /* type and class */
	return end && message->question_end <= message->bytes;
}

/* Return true if a message is an error without question or answers, such as FORMERR. */
static __always_inline bool is_bare_error(struct dns_message *message)
{
	return message->bytes >= DNS_HEADER_BYTES && field_at(message, DNS_FLAGS) & DNS_RESPONSE &&
	       field_at(message, DNS_FLAGS) & (DNS_RCODE | DNS_TRUNCATED) &&
	       !field_at(message, DNS_QUESTIONS) && !field_at(message, DNS_ANSWERS);
}

static long read_record(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;
	struct dns_message *message = &dns->message;
	struct dns_record *record = &message->record[bounded(index, DNS_LIMIT_RECORDS)];
	__u32 header = read_name(dns, message->offset);
	__u32 type = field_at(message, header + 2) == DNS_CLASS_IN ? field_at(message, header) : 0;
	__s32 ttl = field_at(message, header + 4) << 16 | field_at(message, header + 6);
	__u32 bytes = field_at(message, header + 8);

	message->offset = header + DNS_RECORD_HEADER + bytes;
	if (!header || message->offset > message->bytes)
		return LOOP_BREAK;
	*record = (struct dns_record){
	    .owner = message->reader.hash,
	    .ttl = ttl < 0 ? 0 : ttl, /* RFC 2181, 8 */
	    .offset = header + DNS_RECORD_HEADER,
	    .bytes = bytes,
	};
	if (type == DNS_CNAME) {
		if (read_name(dns, record->offset) != message->offset)
			return LOOP_BREAK;
		record->target = message->reader.hash;
		record->use = RECORD_ALIAS;
	} else if (type == DNS_A || type == DNS_AAAA) {
		if (bytes != (type == DNS_A ? sizeof(__be32) : sizeof(struct address)))
			return LOOP_BREAK;
		record->use = RECORD_ADDRESS;
	}
	message->records++;
	return LOOP_CONTINUE;
}

static long collect_record(__u32 index, struct dns_loop *loop)
{
	struct dns_message *message = &loop->dns->message;
	struct dns_record *record = &message->record[bounded(index, DNS_LIMIT_RECORDS)];

	if (record->owner != message->owner)
		return LOOP_CONTINUE;
	if (record->use == RECORD_ADDRESS) {
		record->use = RECORD_WANTED;
		message->addresses++;
	} else if (record->use == RECORD_ALIAS && !message->alias) {
		record->use = RECORD_IGNORED; /* so that a cycle ends */
		message->alias = record->target;
	} else {
		return LOOP_CONTINUE;
	}
	if (record->ttl < message->ttl)
		message->ttl = record->ttl;
	return LOOP_CONTINUE;
}

/* Collect the records of the chain's next name. Servers may list the records in any order. */
static long follow_alias(__u32 step, struct dns_loop *loop)
{
	struct dns_message *message = &loop->dns->message;

	(void)step;
	if (!message->alias)
		return LOOP_BREAK;
	message->owner = message->alias;
	message->alias = 0;
	bpf_loop(message->records, collect_record, loop, 0);
	return LOOP_CONTINUE;
}

/* Find the addresses of the question's name; returns an enum dns_outcome. A truncated message may
 * end within a record. Its complete records count, because some resolvers use them. */
__noinline int parse_answers(struct dns_context *dns)
{
	struct dns_message *message;
	struct dns_loop loop;
	__u32 answers;

	if (!dns)
		return DNS_OUTCOME_MALFORMED;
	loop.dns = dns;
	message = &dns->message;
	answers = field_at(message, DNS_ANSWERS);
	if (message->is_partial || answers > DNS_LIMIT_RECORDS)
		return DNS_OUTCOME_TOO_LONG;
	message->records = message->addresses = 0;
	message->offset = message->question_end;
	if (field_at(message, DNS_FLAGS) & (DNS_OPCODE | DNS_RCODE))
		return DNS_OUTCOME_ANSWER;
	bpf_loop(answers, read_record, &loop, 0);
	if (message->records != answers && !(field_at(message, DNS_FLAGS) & DNS_TRUNCATED))
		return DNS_OUTCOME_MALFORMED;
	message->ttl = DNS_MAX_TTL;
	message->alias = message->question;
	bpf_loop(DNS_LIMIT_ALIASES + 1, follow_alias, &loop, 0);
	return message->alias ? DNS_OUTCOME_TOO_LONG : DNS_OUTCOME_ANSWER;
}
