"""Checks a web application through the fixture."""

import os
import threading
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import pytest

from rowlock import Request

SCHEMA = "CREATE TABLE stock AS SELECT 1 AS n"
BUY = Request("POST", "/buy", headers={"X.Customer": "ann"})
BUY_WITH_MUTEX = Request("POST", "/buy-with-mutex")

mutex = threading.Lock()


class Shop(BaseHTTPRequestHandler):
    def do_POST(self):
        if not self.path.startswith("/buy"):
            return self.send_error(404)
        with psycopg.connect(autocommit=True) as connection:
            with mutex if self.path == BUY_WITH_MUTEX.path else nullcontext():
                (stock,) = connection.execute("SELECT n FROM stock").fetchone()
                connection.execute("UPDATE stock SET n = 0")
        self.send_response(201 if stock else 409)
        self.end_headers()
        self.wfile.write(self.headers.get("X.Customer", "").encode())


def serve():
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Shop).serve_forever()


def shop(rowlock, request, **options):
    rowlock.setup(SCHEMA).server(serve, request, count=2, **options)
    return rowlock.responses("one sale", 201, at_most=1)


@pytest.mark.parametrize("single_server", [False, True])
def test_overselling_is_confirmed(rowlock, real_server, single_server):
    result = shop(rowlock, BUY, single_server=single_server).confirm().assert_violated("one sale")
    assert result.confirmation == "confirmed"
    assert "POST /buy: 201 ann" in result.report


def test_a_mutex_protects_a_single_server(rowlock):
    result = shop(rowlock, BUY_WITH_MUTEX, single_server=True).assert_holds()
    assert "2 requests on a single server" in result.report


def test_a_single_server_on_a_real_database(rowlock, real_server):
    result = shop(rowlock, BUY_WITH_MUTEX, single_server=True).on("postgres").assert_holds()
    assert "2 requests on a single server" in result.report


@pytest.mark.long
def test_replicas_on_a_real_database(rowlock, real_server):
    shop(rowlock, BUY_WITH_MUTEX).on("postgres").assert_violated("one sale")


def test_a_wrong_path_does_not_pass_on_a_real_database(rowlock, real_server):
    result = shop(rowlock, Request("POST", "/absent")).on("postgres").check()
    assert result.verdict == "incomplete"
    assert "rejected POST /absent" in result.report
