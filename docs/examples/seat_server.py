"""An HTTP server that sells a seat. Two requests can both find the seat free."""

import json
import os
from http.server import BaseHTTPRequestHandler, HTTPServer

import psycopg


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        customer = self.headers["X-Customer"]
        seat = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["seat"]
        with psycopg.connect(os.environ["DATABASE_URL"]) as db:
            (owner,) = db.execute("SELECT owner FROM seat WHERE id = %s", [seat]).fetchone()
            if owner is None:
                db.execute("UPDATE seat SET owner = %s WHERE id = %s", [customer, seat])
        self.send_response(201 if owner is None else 409)
        self.send_header("Content-Length", "0")
        self.end_headers()


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
