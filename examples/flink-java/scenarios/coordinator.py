"""A real ratifyd, and a proxy in front of it that drops, holds and duplicates requests, and records each result."""
import http.client
import json
import os
import re
import subprocess
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cluster import call, kill, spawn, wait

TXN = re.compile(r"/v1/clients/[^/]+/txns/([^/?]+)(/[^?]*)?$")


class Ratifyd:
    """A coordinator process that requires a token. The token has the permissions of the job with this name."""

    def __init__(self, program, directory, job):
        self.data, self.token_file = os.path.join(directory, "data"), os.path.join(directory, "token")
        self._program, self._dir, self._permissions_file = program, directory, os.path.join(directory, "tokens.toml")
        with open(self._permissions_file, "w") as tokens:
            subprocess.run([program, "token", job, "--out", self.token_file], stdout=tokens, check=True)
        with open(self.token_file) as token:
            self._headers = {"Authorization": "Bearer " + token.read().strip(), "Content-Type": "application/json"}
        self.start()

    def start(self):
        port = os.path.join(self._dir, "port")
        if os.path.exists(port):
            os.remove(port)
        command = [self._program, "serve", "--data-dir", self.data, "--listen", "127.0.0.1:0", "--port-file", port, "--set", "token_file=" + self._permissions_file]
        self.process = spawn(command, os.path.join(self._dir, "ratifyd.log"))
        self.address = wait(lambda: open(port).read().strip(), "the port of ratifyd", step=0.01)
        wait(lambda: self.unfinished() is not None, "ratifyd to load", step=0.01)

    def kill(self):
        kill(self.process)

    def restore(self, backup):
        """Restores a backup into the empty data directory while ratifyd is stopped. Each client then needs `accept`."""
        with open(self._permissions_file, "a") as tokens:
            tokens.write('operate = ["*"]\n')
        subprocess.run([self._program, "restore", "--from", backup, "--data-dir", self.data], stdout=subprocess.DEVNULL, check=True)

    def accept(self, client):
        call("POST", "http://%s/v1/clients/%s/accept" % (self.address, client), {"reason": "the disk is lost"}, self._headers)

    def clients(self):
        return call("GET", "http://%s/v1/clients" % self.address, headers=self._headers)["items"]

    def open(self, client, owner):
        call("POST", "http://%s/v1/clients/%s/open" % (self.address, client), {"incarnation": str(uuid.uuid4()), "owner": owner}, self._headers)

    def unfinished(self):
        return call("GET", "http://%s/v1/txns?pageSize=1000" % self.address, headers=self._headers)["items"]


class Fault:
    """
    A fault for the next `times` requests of one kind, such as "commit". The modes are:

    lose: the request is dropped.
    lose-answer: the request is applied, and the connection closes without a response.
    hold: the request is applied only once `release` is set.
    hold-answer: the request is applied, and the connection hangs until `release` is set. There is no response.
    twice: the request is applied again after `seconds`.
    kill: ratifyd is killed `seconds` after the request is sent.
    """

    def __init__(self, kind, mode, times, seconds):
        self.kind, self.mode, self.times, self.seconds = kind, mode, times, seconds
        self.triggered, self.release = threading.Event(), threading.Event()


class Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 64

    def handle_error(self, request, address):
        """Ignores broken connections, because the scenarios kill callers and let them time out."""


class Proxy:
    def __init__(self, ratifyd):
        self.ratifyd, self.calls, self.faults, self._lock = ratifyd, [], [], threading.Lock()
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def log_message(self, *args):
                pass

            def do_GET(self):
                proxy.handle(self)

            do_POST = do_PUT = do_GET

        self._server = Server(("127.0.0.1", 0), Handler)
        self.url = "http://127.0.0.1:%d" % self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def fault(self, kind, mode, times=10 ** 9, seconds=0.0):
        fault = Fault(kind, mode, times, seconds)
        with self._lock:
            self.faults.append(fault)
        return fault

    def clear_faults(self):
        with self._lock:
            faults, self.faults = self.faults, []
        for fault in faults:
            fault.release.set()

    def count(self, **fields):
        """Counts the recorded calls whose fields have these values."""
        with self._lock:
            return sum(1 for c in self.calls if all(c.get(k) == v for k, v in fields.items()))

    def fenced_count(self):
        with self._lock:
            return sum(1 for c in self.calls if c.get("code") == "FENCED" or c.get("reason") == "FENCED" and c.get("code"))

    def _take_fault(self, kind):
        with self._lock:
            for fault in self.faults:
                if fault.times > 0 and fault.kind in (kind, "any"):
                    fault.times -= 1
                    return fault
        return Fault(kind, None, 0, 0)

    def handle(self, request):
        body = request.rfile.read(int(request.headers.get("Content-Length") or 0))
        found = TXN.search(request.path)
        suffix = found and (found.group(2) or {"PUT": "/begin", "GET": "/get"}[request.command])
        kind = suffix.rsplit("/", 1)[1] if suffix else request.path.split("?")[0].rsplit("/", 1)[1]
        fault = self._take_fault(kind)
        head = {k: v for k, v in request.headers.items() if k.lower() in ("content-type", "ratified-known", "authorization")}
        send = lambda: self._forward(request.command, request.path, body, head, kind)
        response = None
        if fault.mode == "hold":
            fault.triggered.set()
            fault.release.wait(120)
        if fault.mode == "kill":
            threading.Timer(fault.seconds, self.ratifyd.process.kill).start()
        if fault.mode != "lose":
            response = send()
        if fault.mode == "twice":
            threading.Timer(fault.seconds, send).start()
        fault.triggered.set()
        if fault.mode == "hold-answer":
            fault.release.wait(120)
        if response is None or fault.mode in ("lose-answer", "hold-answer"):
            request.close_connection = True
            return
        status, content, headers = response
        request.send_response(status)
        for name, value in headers:
            request.send_header(name, value)
        request.end_headers()
        request.wfile.write(content)

    def _forward(self, method, path, body, head, kind):
        record = {"kind": kind}
        try:
            connection = http.client.HTTPConnection(self.ratifyd.address, timeout=60)
            connection.request(method, path, body or None, head)
            response = connection.getresponse()
            content = response.read()
            connection.close()
        except (OSError, http.client.HTTPException):
            record["status"] = None
            return None
        else:
            fields = json.loads(content)
            reason = fields.get("endReason") or (fields.get("txn") or {}).get("endReason")
            record.update(status=response.status, code=fields.get("code"), state=fields.get("state"), replayed=fields.get("replayed"), reason=reason)
            keep = ("content-type", "content-length", "ratified-store", "ratified-load", "retry-after")
            return response.status, content, [(k, v) for k, v in response.getheaders() if k.lower() in keep]
        finally:
            with self._lock:
                self.calls.append(record)

    def close(self):
        self.clear_faults()
        self._server.shutdown()
        self._server.server_close()
