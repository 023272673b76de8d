"""Reads installed bytecode, and reports the connections that are open at the exit; see mod.rs.

The interpreter loads this module through PYTHONPATH. It must work on old versions of Python too.
"""

import atexit
import os
import sys

DIRECTORY = os.path.dirname(__file__)


def fall_back_to_installed_bytecode(prefix):
    """Makes the import system read `/a/__pycache__/b.pyc` if `PREFIX/a/b.pyc` does not exist.

    Python still compares the bytecode with its source. If the bytecode is stale, Python compiles
    the source and saves the result below the prefix, where the next run finds it first.
    """
    # Unlike `importlib.machinery`, this module is already loaded and needs no compilation.
    from _frozen_importlib_external import SourceFileLoader

    read = SourceFileLoader.get_data

    def get_data(self, path):
        try:
            return read(self, path)
        except OSError:
            if not isinstance(path, str) or not path.startswith(prefix + os.sep):
                raise
        directory, name = os.path.split(path[len(prefix) :])
        return read(self, os.path.join(directory, "__pycache__", name))

    SourceFileLoader.get_data = get_data


def report_open_connections(server_ports, event_file):
    """Writes the local port of each connection to the database to the pipe for events.

    `events.rs` defines the format of these lines.
    """
    import _signal
    from _socket import AF_INET, AF_INET6, socket

    for name in os.listdir("/proc/self/fd"):
        try:
            connection = socket(fileno=int(name))
        except OSError:
            continue
        try:
            is_tcp = connection.family in (AF_INET, AF_INET6)
            if is_tcp and str(connection.getpeername()[1]) in server_ports:
                with open(event_file, "ab") as events:
                    events.write(b"\n\0open at exit %d\n" % connection.getsockname()[1])
        except OSError:
            # The socket is not connected.
            pass
        finally:
            connection.detach()
    # The supervisor records the open connections whenever SIGINT gets its default action. If the
    # program itself has set that action, the record is outdated, and Python will not renew it.
    if _signal.getsignal(_signal.SIGINT) == _signal.SIG_DFL:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)


def report_open_connections_at_exit():
    """Registers the first exit handler, which therefore runs after those of the program."""
    server_ports = {os.environ.get("PGPORT"), os.environ.get("MYSQL_TCP_PORT")}
    atexit.register(report_open_connections, server_ports, os.environ["ROWLOCK_EVENT_FILE"])
    # A forked child has copies of its parent's connections, which the parent may still close.
    os.register_at_fork(after_in_child=lambda: atexit.unregister(report_open_connections))


def restore_search_path():
    """Gives the program the PYTHONPATH and the `sys.path` that it has without this module."""
    sys.path[:] = [entry for entry in sys.path if entry != DIRECTORY]
    entries = os.environ.pop("PYTHONPATH", DIRECTORY).split(os.pathsep)
    others = [entry for entry in entries if entry != DIRECTORY]
    if others:
        os.environ["PYTHONPATH"] = os.pathsep.join(others)


def load_hidden_module():
    """Imports the next `sitecustomize` on the path, if there is one, which this module shadows."""
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, this)


if getattr(sys, "pycache_prefix", None):
    fall_back_to_installed_bytecode(sys.pycache_prefix)
if sys.version_info >= (3, 7) and "ROWLOCK_EVENT_FILE" in os.environ:
    report_open_connections_at_exit()
restore_search_path()
load_hidden_module()
