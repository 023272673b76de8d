"""The same service as a server that starts quickly."""

import contextlib
import os
from http.server import BaseHTTPRequestHandler, HTTPServer

import effects
import psycopg


def register(table):
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        if connection.execute(f"SELECT id FROM {table}").fetchone():
            return 409
        connection.execute(f"INSERT INTO {table} VALUES ('only')")
    return 201


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        """Responds with a file that the traffic command writes."""
        self.send_response(200)
        self.end_headers()
        with contextlib.suppress(FileNotFoundError), open("inbox", "rb") as inbox:
            self.wfile.write(inbox.read())

    def do_POST(self):
        try:
            effects.BY_ROUTE[self.path]()
            status = register(f'"{self.path[1:]}"')
        except Exception:
            status = 500
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
