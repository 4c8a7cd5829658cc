// SPDX-License-Identifier: BSD-2-Clause
/*
 * Lets Python drive the parser and the header template: it reads frames and prints a line for each.
 *
 * Each frame is allocated with its exact size, so that AddressSanitizer detects an overread.
 *
 *   command   input                                   output
 *   parse     frames (u16 length, bytes)              the parse result and the fields
 *   apply     a template, a mark, then frames         the outer headers, in hex
 */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "packet/header_template.h"
#include "packet/packet_parse.h"

static void print_hex(const void *bytes, size_t len)
{
	for (size_t i = 0; i < len; i++)
		printf("%02x", ((const uint8_t *)bytes)[i]);
}

/* Reads the next frame from stdin into a block of its exact size. Returns NULL at end of input. */
static uint8_t *read_frame(size_t *len)
{
	uint16_t prefix;
	uint8_t *frame;

	if (fread(&prefix, sizeof(prefix), 1, stdin) != 1)
		return NULL;
	frame = malloc(prefix);
	if (!frame || fread(frame, 1, prefix, stdin) != prefix)
		abort();
	*len = prefix;
	return frame;
}

static void print_packet(const struct xg_packet *packet)
{
	printf(" %u %u %u %u %u %u %u %u %u %u %u ", packet->family, packet->protocol,
	       packet->tcp_flags, packet->tos, packet->l3_offset, packet->l4_offset,
	       packet->ip_len, XG_BE16(packet->source_port_be),
	       XG_BE16(packet->destination_port_be), packet->seq, packet->ack);
	print_hex(packet->source_be, 16);
	printf(" ");
	print_hex(packet->destination_be, 16);
}

static int parse_all(void)
{
	uint8_t *frame;
	size_t len;

	while ((frame = read_frame(&len))) {
		struct xg_packet packet = {0};
		int reason = xg_parse_frame(frame, frame + len, &packet);

		printf("%d", reason);
		if (reason == XG_PARSE_OK)
			print_packet(&packet);
		printf("\n");
		free(frame);
	}
	return 0;
}

static void read_template(struct xg_template *tmpl)
{
	if (fread(tmpl, sizeof(*tmpl), 1, stdin) != 1)
		abort();
}

/* Applies the template into a buffer of its exact length, and into a buffer one byte too short. It
 * prints "none" if the template needs a checksum that cannot be derived from the packet. */
static int apply_all(void)
{
	struct xg_template tmpl;
	uint8_t mark, *frame;
	size_t len;

	read_template(&tmpl);
	if (fread(&mark, 1, 1, stdin) != 1)
		abort();
	while ((frame = read_frame(&len))) {
		struct xg_packet packet = {0};
		uint8_t *room = malloc(tmpl.len);
		uint32_t sum;

		if (!room || xg_parse_frame(frame, frame + len, &packet) != XG_PARSE_OK)
			abort();
		sum = xg_sum_for(&tmpl, frame + packet.l3_offset, frame + len, &packet);
		if (xg_template_apply(room, room + tmpl.len - 1, &tmpl, &packet, mark, sum) != 0)
			abort();
		if (xg_template_apply(room, room + tmpl.len, &tmpl, &packet, mark, sum) != tmpl.len)
			abort();
		print_hex(room, tmpl.len);
		printf("\n");
		free(room);
		free(frame);
	}
	return 0;
}

int main(int argc, char **argv)
{
	if (argc == 2 && !strcmp(argv[1], "parse"))
		return parse_all();
	if (argc == 2 && !strcmp(argv[1], "apply"))
		return apply_all();
	fprintf(stderr, "usage: test_packet_parse parse|apply\n");
	return 2;
}
