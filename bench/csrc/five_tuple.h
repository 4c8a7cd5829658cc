/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Defines the key of the forwarders that are built on rte_hash.
 */
#ifndef XG_FIVE_TUPLE_H
#define XG_FIVE_TUPLE_H

#include <stdint.h>

#include "packet/header_template.h"

struct five_tuple {
	uint32_t client_be, vip_be;
	uint16_t client_port_be, port_be;
	uint32_t protocol;
};

/* A frame that is not valid IPv4 gets a key of zeros, which is not in the table. */
static inline struct five_tuple parse_five_tuple(uint8_t *data, uint32_t len,
						 struct xg_packet *packet)
{
	if (xg_parse_frame(data, data + len, packet) || packet->family != 4)
		return (struct five_tuple){ 0 };
	return (struct five_tuple){
		.client_be = packet->source_be[3],
		.vip_be = packet->destination_be[3],
		.client_port_be = packet->source_port_be,
		.port_be = packet->destination_port_be,
		.protocol = packet->protocol,
	};
}

#endif
