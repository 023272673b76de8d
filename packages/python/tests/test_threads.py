"""Checks programs whose threads race for connections and tasks."""

import sys

import pytest
from test_explorer import SCHEMA

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

CLIENT = """
import hashlib, os, queue, socket, struct, threading

def connect():
    connection = socket.create_connection((os.environ["PGHOST"], os.environ["PGPORT"]))
    connection.sendall(struct.pack("!ii", 23, 3 << 16) + b"user\\0postgres\\0\\0")
    return ready(connection)

def ready(connection):
    while connection.recv(4096)[-6:-1] != b"Z\\0\\0\\0\\5":
        pass
    return connection

def query(connection, sql):
    connection.sendall(b"Q" + struct.pack("!i", len(sql) + 5) + sql.encode() + b"\\0")
    return ready(connection)
"""

# The threads get the connections in the order in which they finish computing, and the amounts of
# work differ in every run unless the threads take turns.
WORKER = """
def work(number):
    barrier.wait()
    hashlib.sha256(bytes(os.urandom(1)[0] << 14))
    query(pool.get(), f"UPDATE counter SET n = n * 10 + {number}")

pool, barrier = queue.Queue(), threading.Barrier(3)
for number in 1, 2, 3:
    pool.put(query(connect(), "SELECT 1"))
for number in 1, 2, 3:
    threading.Thread(target=work, args=[number]).start()
"""


def test_threads_get_the_same_pooled_connections_in_every_run(rowlock):
    rowlock.setup(SCHEMA).process([sys.executable, "-S", "-c", CLIENT + WORKER])
    rowlock.at_end("all have written", "SELECT n FROM counter WHERE n < 123")
    assert not rowlock.assert_holds().notes
    rowlock.never("descending order", "SELECT n FROM counter WHERE n = 321")
    rowlock.assert_violated("descending order")


BUSY_WAIT = """
import threading, time

sleeper = threading.Thread(target=time.sleep, args=[{seconds}])
start = time.monotonic()
sleeper.start()
while sleeper.is_alive():
    assert time.monotonic() < start + {seconds} + 0.1, "the sleeper is frozen"
"""


@pytest.mark.parametrize("seconds", [0.001, 0.05])
def test_a_busy_wait_does_not_freeze_a_sleeping_thread(rowlock, seconds):
    code = CLIENT + BUSY_WAIT.format(seconds=seconds)
    code += 'query(connect(), "UPDATE counter SET n = 1")'
    rowlock.setup(SCHEMA).faults("none").process([sys.executable, "-S", "-c", code])
    rowlock.at_end("it has written", "SELECT n FROM counter WHERE n <> 1")
    rowlock.allow_no_contention().assert_holds()
