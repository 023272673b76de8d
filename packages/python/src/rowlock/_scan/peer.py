"""Checks that a local TCP connection comes from a process of the same user.

A fork that replays a request listens on a loopback port, which other users of the machine can reach
too. `PrivateListener` in Rowlock's Rust code applies the same rule. Only IPv4 is handled, since
Rowlock connects with that.
"""

from __future__ import annotations

import os
import socket
import struct
import sys

_Address = tuple[str, int]
# The user ID and the inode of a socket.
_Ownership = tuple[int, int]

# See sock_diag(7).
_AF_NETLINK, _NETLINK_SOCK_DIAG = 16, 4
_SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 20, 1
_TCP_LISTEN = 10
_HEADER = struct.Struct("=IHH8x")
# The type in the header, and the state, the user ID and the inode in `inet_diag_msg`.
_RESPONSE = struct.Struct("=4xH10xxB62xII")

_TABLE = "/proc/net/tcp"
# A read of the table can miss a socket while other sockets open or close, so it is repeated.
_TABLE_READINGS = 3


def is_own_user(connection: socket.socket) -> bool:
    """Returns whether the other end of a local TCP connection belongs to this process's user.

    It also returns true on a system that does not reveal the owners of sockets, such as macOS.
    """
    if sys.platform != "linux":
        return True
    try:
        client, server = connection.getpeername(), connection.getsockname()
    except OSError:
        return False
    found = _look_up(client, server)
    if found is None:
        # If our own end cannot be found either, the system does not reveal owners, and the
        # connection is accepted. Otherwise the other end is gone.
        return _look_up(server, client) is None and _is_connected(connection)
    user, inode = found
    # A closed socket has no inode, and is reported as root's.
    return inode != 0 and user == os.geteuid()


def _is_connected(connection: socket.socket) -> bool:
    try:
        connection.getpeername()
    except OSError:
        return False
    return True


def _look_up(local: _Address, remote: _Address) -> _Ownership | None:
    for lookup in (_ask_kernel, _search_table):
        try:
            if found := lookup(local, remote):
                return found
        except OSError:
            continue
    return None


def _ask_kernel(local: _Address, remote: _Address) -> _Ownership | None:
    any_state, no_cookie = b"\xff" * 4, b"\xff" * 8
    request = struct.pack(
        "!BB2x4sHH16s16s4x8s",
        socket.AF_INET,
        socket.IPPROTO_TCP,
        any_state,
        local[1],
        remote[1],
        socket.inet_aton(local[0]),
        socket.inet_aton(remote[0]),
        no_cookie,
    )
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(_AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.setblocking(False)
        kernel.send(header + request)
        response = kernel.recv(1024)
    if len(response) < _RESPONSE.size:
        return None
    kind, state, user, inode = _RESPONSE.unpack_from(response)
    return (user, inode) if kind == _SOCK_DIAG_BY_FAMILY and state != _TCP_LISTEN else None


def _search_table(local: _Address, remote: _Address) -> _Ownership | None:
    """Looks up the user ID and the inode of a socket in ``/proc/net/tcp``; see proc_net(5).

    This takes milliseconds, so it is only the fallback for `_ask_kernel`.
    """
    wanted = [
        f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}"
        for host, port in (local, remote)
    ]
    for _ in range(_TABLE_READINGS):
        with open(_TABLE, encoding="ascii") as table:
            for columns in map(str.split, table):
                if columns[1:3] == wanted:
                    return int(columns[7]), int(columns[9])
    return None
