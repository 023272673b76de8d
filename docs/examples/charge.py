"""Charges an unpaid invoice. Two instances can both charge it, because the row is not locked."""

import http.client
import os
import socket

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
    if invoice := connection.execute("SELECT id FROM invoice WHERE charges = 0").fetchone():
        provider = http.client.HTTPConnection("127.0.0.1", 18471)
        provider.request("POST", "/charges", body=f"invoice={invoice[0]}")
        provider.getresponse().read()
        connection.execute("UPDATE invoice SET charges = charges + 1 WHERE id = %s", invoice)

        statsd = socket.socket(type=socket.SOCK_DGRAM)
        statsd.sendto(b"charges:1|c", ("127.0.0.1", 8125))
