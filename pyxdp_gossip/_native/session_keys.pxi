# SPDX-License-Identifier: BSD-2-Clause
# Builds the table keys of sessions, from their parts or their text. core.pyx includes this file.

cdef extern from "arpa/inet.h" nogil:
    enum:
        C_AF_INET6 "AF_INET6"
        INET6_ADDRSTRLEN
    int inet_pton(int family, const char *text, void *address)


class SessionKeys(bytes):
    """The result of `session_keys()`: concatenated keys, with the length of each as `key_len`.

    One IPv6 key is as long as three IPv4 keys, and any bytes are a valid key. So a table needs this
    attribute to be certain that a burst has the other address family.
    """

    def __reduce__(self):
        return bytes, (bytes(self),)


cdef bint resembles_key6(const u8 *key) noexcept:
    """Returns whether 24 bytes look like the key of a unicast IPv6 client (RFC 4291, RFC 4193)."""
    cdef u32 words[6]
    memcpy(words, key, sizeof(words))
    if key[0] >> 5 != 1 and not 0xfc <= key[0] <= 0xfe:
        return False
    # Rule out an array of small 64-bit integers, in which words 1, 3 and 5 are all zero.
    return words[5] == 0 and words[4] != 0 and (words[1] != 0 or words[3] != 0)


cdef bint resemble_keys6(const u8[::1] keys) noexcept:
    cdef Py_ssize_t count = keys.shape[0] // sizeof(xg_key6), index
    for index in range(count):
        if not resembles_key6(&keys[index * sizeof(xg_key6)]):
            return False
    return count > 0 and keys.shape[0] % sizeof(xg_key6) == 0


def pack_key4(address not None, port, slot):
    """Returns the table key of an IPv4 session.

    Args:
        address: (4,) bytes, the client's address in network order.
        port: the client's port, 0..65535.
        slot: the service's slot on this host, 0..65535.

    Returns:
        (8,) bytes, `struct xg_key4`.

    Raises:
        ValueError: the address has the wrong length, or a number is out of range.
    """
    cdef xg_key4 key
    copy_in(&key.address_be, 4, "IPv4 address", address)
    key.port_be, key.slot = network16(u16_of("port", port)), u16_of("slot", slot)
    return copy_out(&key, sizeof(key))


def pack_key6(address not None, port, slot):
    """Returns the (24,) byte `struct xg_key6` of an IPv6 session with a (16,) byte address.

    Raises:
        ValueError: the address has the wrong length, or a number is out of range.
    """
    cdef xg_key6 key
    memset(&key, 0, sizeof(key))
    copy_in(key.address, 16, "IPv6 address", address)
    key.port_be, key.slot = network16(u16_of("port", port)), u16_of("slot", slot)
    return copy_out(&key, sizeof(key))


def pack_session(tuple parts not None, slots not None):
    """Returns the table key of a session of either family.

    Args:
        parts: the client's address, its port and the service, as `split_session` returns them.
        slots: maps each service to its slot.
    """
    address, port, service = parts
    return (pack_key4 if len(address) == 4 else pack_key6)(address, port, slots[service])


cdef int read_number(const char **at, char end, int limit) noexcept:
    """Parses a decimal number without leading zeros, followed by `end`. Returns -1 on failure."""
    cdef int number = 0
    cdef const char *begin = at[0]
    while c'0' <= at[0][0] <= c'9' and number <= limit:
        number = 10 * number + at[0][0] - c'0'
        at[0] += 1
    if at[0] == begin or at[0][0] != end or number > limit:
        return -1
    if begin[0] == c'0' and at[0] - begin > 1:
        return -1
    at[0] += 1
    return number


cdef bint read_ipv4(const char **at, u8 *address) noexcept:
    """Parses `A.B.C.D:`."""
    cdef int i, number
    for i in range(4):
        number = read_number(at, b"...:"[i], 255)
        if number < 0:
            return False
        address[i] = number
    return True


cdef bint read_ipv6(const char **at, const char *end, u8 *address) noexcept:
    """Parses `ADDRESS]:`, unless the address is IPv4-mapped."""
    cdef char text[INET6_ADDRSTRLEN]
    cdef const char *bracket = <const char *>memchr(at[0], c']', end - at[0])
    if bracket == NULL or bracket[1] != c':' or bracket - at[0] >= INET6_ADDRSTRLEN:
        return False
    if memchr(at[0], 0, bracket - at[0]):
        return False
    memcpy(text, at[0], bracket - at[0])
    text[bracket - at[0]] = 0
    at[0] = bracket + 2
    return (inet_pton(C_AF_INET6, text, address) == 1
            and memcmp(address, b"\0\0\0\0\0\0\0\0\0\0\xff\xff", 12) != 0)


cdef struct endpoint:
    u8 address[16]
    int address_len
    int port


cdef bint read_endpoint(const char **at, const char *end, char after, endpoint *found) noexcept:
    """Parses `A.B.C.D:PORT` or `[ADDRESS]:PORT`, followed by the character `after`."""
    cdef bint is_ipv6 = at[0][0] == c'['
    at[0] += is_ipv6
    if not (read_ipv6(at, end, found.address) if is_ipv6 else read_ipv4(at, found.address)):
        return False
    found.address_len, found.port = 16 if is_ipv6 else 4, read_number(at, after, 65535)
    return found.port >= 0


cdef str read_protocol(const char **at):
    """Parses an optional `tcp ` or `udp `."""
    cdef bint is_udp = not strncmp(at[0], "udp ", 4)
    if is_udp or not strncmp(at[0], "tcp ", 4):
        at[0] += 4
    return "udp" if is_udp else "tcp"


cdef tuple read_service(const char *at, const char *end, str protocol):
    """Parses the `VIP:PORT` that ends a text. Returns the same as `split_service`."""
    cdef endpoint vip
    if not read_endpoint(&at, end, 0, &vip) or at != end + 1 or vip.port == 0:
        return None
    return copy_out(vip.address, vip.address_len), vip.port, protocol


cdef const char *ascii_of(object text, const char **end) except NULL:
    """Returns the characters of an ASCII `str`. Anything else counts as an empty text."""
    cdef Py_ssize_t length = 0
    cdef const char *begin = ""
    if isinstance(text, str) and text.isascii():
        begin = PyUnicode_AsUTF8AndSize(text, &length)
    end[0] = begin + length
    return begin


def split_service(text):
    """Parses a service in its usual notation, `[PROTOCOL] VIP:PORT`.

    Returns:
        The VIP as (4,) or (16,) bytes, the port, and "tcp" or "udp". Returns None for any other
        value, which `service_of` must then convert or reject.
    """
    cdef const char *end
    cdef const char *at = ascii_of(text, &end)
    protocol = read_protocol(&at)
    return read_service(at, end, protocol)


def split_session(text):
    """Parses a session in its usual notation, `[PROTOCOL] ADDRESS:PORT -> VIP:PORT`.

    Returns:
        The client's address as (4,) or (16,) bytes, its port, and the service as `split_service`
        returns it. Returns None for any other value, which `session_of` must then convert or
        reject.
    """
    cdef const char *end
    cdef const char *at = ascii_of(text, &end)
    cdef endpoint client
    protocol = read_protocol(&at)
    if not read_endpoint(&at, end, c' ', &client) or strncmp(at, "-> ", 3):
        return None
    service = read_service(at + 3, end, protocol)
    if service is None or len(service[0]) != client.address_len:
        return None
    return copy_out(client.address, client.address_len), client.port, service
