# SPDX-License-Identifier: BSD-2-Clause
# Wraps the QUIC-LB decoder, which reads a host id from a connection id.
# core.pyx includes this file.


QUIC_LAYOUTS = XG_QUIC_LAYOUTS
QUIC_LAYOUT_BYTES = sizeof(xg_quic_lb)


def pack_quic_layout(u8 server_id_length, u8 nonce_length, key=None):
    """Returns a packed `struct xg_quic_lb`, including the key schedule of the (16,) byte `key`.

    Without a key, the connection ids are not encrypted.

    Raises:
        ValueError: the key has the wrong length.
        OSError: EINVAL if no connection id can have these lengths.
    """
    cdef xg_quic_lb layout
    cdef const u8[::1] view = octets(key or b"")
    if key is not None:
        need("key", view.shape[0], 16)
    check(xg_quic_lb_init(&layout, server_id_length, nonce_length, start(view)))
    return PyBytes_FromStringAndSize(<const char *>&layout, sizeof(layout))


def quic_owner(layouts not None, datagram not None):
    """Returns the host id that a datagram's connection id encodes, or None.

    Args:
        layouts: (8 * 184,) bytes, an array of `struct xg_quic_lb`.
        datagram: the bytes starting at the QUIC header.

    Raises:
        ValueError: `layouts` has the wrong length.
    """
    cdef const u8[::1] packed = octets(layouts)
    cdef _ExactBuffer given = exact_copy(datagram, 0)
    cdef int owner
    need("layouts", packed.shape[0], XG_QUIC_LAYOUTS * sizeof(xg_quic_lb))
    owner = xg_quic_owner(<const xg_quic_lb *>&packed[0], given.content, given.length, 0)
    return owner if owner >= 0 else None
