"""Checks programs that require TLS."""

import os
import ssl

import psycopg
import pymysql
import pytest
from test_explorer import INCREMENT, LOST_UPDATE, SCHEMA, two


def connect(url):
    return psycopg.connect(url, sslmode="require", autocommit=True)


def migrate(url):
    with connect(url) as connection:
        connection.execute(SCHEMA)


def increment(url):
    with connect(url) as connection:
        # This spans several records in both directions.
        text = "x" * 50_000
        assert connection.execute("SELECT %s::text", [text]).fetchone() == (text,)
        connection.execute(INCREMENT)


def read_then_write(url):
    with connect(url) as connection:
        (n,) = connection.execute("SELECT n FROM counter").fetchone()
        connection.execute("UPDATE counter SET n = %s", [n + 1])


def test_a_setup_command_and_a_program_require_tls(rowlock):
    rowlock.setup_command(migrate).process(increment, count=2).at_end(*LOST_UPDATE).assert_holds()


@pytest.mark.usefixtures("real_server")
def test_the_proxy_accepts_tls(rowlock):
    two(rowlock, read_then_write).on("postgres").assert_violated(LOST_UPDATE[0])


def test_a_driver_with_default_settings_does_not_use_tls(rowlock):
    def worker(url):
        with psycopg.connect(url, autocommit=True) as connection:
            assert not connection.pgconn.ssl_in_use
            connection.execute(INCREMENT)

    two(rowlock, worker).assert_holds()


def test_a_client_of_mysql_requires_tls(rowlock):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    def worker():
        host, port = os.environ["MYSQL_HOST"], int(os.environ["MYSQL_PORT"])
        options = {"user": "root", "password": "any", "autocommit": True, "ssl": context}
        with pymysql.connect(host=host, port=port, **options) as connection:
            connection.cursor().execute(INCREMENT)

    rowlock.on("sim:mysql").setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
    rowlock.process(worker, count=2).at_end(*LOST_UPDATE).assert_holds()
