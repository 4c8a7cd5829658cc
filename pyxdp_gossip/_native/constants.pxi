# SPDX-License-Identifier: BSD-2-Clause
# Exports constants of the C headers, which document them. Each line has the name in Python and the
# name in C. A value must fit an `int`. core.pyx includes this file.

cdef extern from "packet/udp_client.h":  # The module includes the other headers already.
    cpdef enum:
        BUFFERS_MAX "XG_BUFFERS_MAX"
        BURST "XG_BURST"
        CLAIM_DELAY_NS "XG_CLAIM_DELAY_NS"
        ENTRIES_PER_BUCKET "XG_BUCKET_ENTRIES"
        EXEMPT_MAX "XG_EXEMPT_PREFIXES"
        FIRST_ANSWERS "XG_FIRST_ANSWERS"
        FLAG_CHECK_FAILS "XG_SERVICE_CHECK_FAILS"
        FLAG_CONNECTIONS "XG_SERVICE_CONNECTIONS"
        FLAG_DATAGRAMS "XG_SERVICE_DATAGRAMS"
        FLAG_DETECTS_QUIC "XG_SERVICE_DETECTS_QUIC"
        FLAG_OBSERVE "XG_SERVICE_OBSERVE"
        FLAG_QUIC "XG_SERVICE_QUIC"
        FLAG_VIP_GONE "XG_SERVICE_VIP_GONE"
        HOST_MAX "XG_HOST_MAX"
        LIMIT_NEW "XG_LIMIT_NEW"
        LIMIT_SEEN "XG_LIMIT_SEEN"
        PEERS_MAX "XG_PEERS"
        PROBED_NS "XG_PROBED_NS"
        READ_BATCH "XG_DATAGRAMS_MAX"
        RELAYS "XG_RELAYS"
        SERVICE_SLOTS "XG_SERVICES"
        SOCKET_RING_BYTES "XG_SOCKET_RING_BYTES"
        TAKERS_MAX "XG_TAKERS"
        TEMPLATES "XG_TEMPLATES"
        URGENT_OF_AGENT "XG_URGENT_OF_AGENT"
