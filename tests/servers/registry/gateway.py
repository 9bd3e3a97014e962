"""A TLS proxy that requires credentials, in front of a registry. It prints its port.

Usage: gateway.py DIRECTORY UPSTREAM CERTIFICATE KEY. While the file DIRECTORY/status exists, the proxy responds with that
status, or for 0 closes the connection, and adds a line to DIRECTORY/refused.
"""

import ssl
import sys
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY, UPSTREAM, CERTIFICATE, KEY = sys.argv[1:]
ACCEPTED = ("Basic dXNlcjpzZWNyZXQ=", "Bearer token")


class Handler(BaseHTTPRequestHandler):
    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            status, response = int(Path(DIRECTORY, "status").read_text()), b"unavailable"
            with Path(DIRECTORY, "refused").open("a") as refused:
                print(status, file=refused)
        except (OSError, ValueError):
            status, response = self.send_upstream(body) if self.headers.get("Authorization") in ACCEPTED else (401, b"")
        if status:
            self.send_response(status)
            self.send_header("Content-Length", str(len(response)))
            self.end_headers()
            self.wfile.write(response)

    def send_upstream(self, body: bytes) -> tuple[int, bytes]:
        upstream = HTTPConnection(UPSTREAM)
        upstream.request(self.command, self.path, body or None, {"Content-Type": self.headers.get("Content-Type", "*/*")})
        response = upstream.getresponse()
        return response.status, response.read()

    do_GET = do_POST = forward


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(CERTIFICATE, KEY)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
print(server.server_port, flush=True)
server.serve_forever()
