"""Lists what operators and scripts rely on: commands, flags, configuration keys, HTTP routes and metrics."""

import http.client
import json
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

START_TIMEOUT_SECONDS = 120


def facts(source: Path, binaries: Path) -> Iterator[str]:
    for program in ("ratifyd", "ratify", "ratifyd-migrate"):
        if (binaries / program).exists():
            yield from command_line(binaries / program, [])
    with tempfile.TemporaryDirectory() as directory:
        config = output(binaries / "ratifyd", "check-config", "--data-dir", directory)
        yield from (f"config {key}" for key in re.findall(r"^(?:# ?)?([a-z_]+) =", config, re.MULTILINE))
        with coordinator(binaries / "ratifyd", Path(directory)) as address:
            yield from routes(address)
            exported = re.findall(r"^# TYPE (.+)", request(address, "GET", "/metrics")[1], re.MULTILINE)
            yield from (f"metric {name_and_type}" for name_and_type in exported)
    yield from metrics_in_source(source)


def output(program: Path, *arguments: str) -> str:
    return subprocess.check_output([program, *arguments], text=True, env={})


def command_line(program: Path, words: list[str]) -> Iterator[str]:
    name = " ".join([program.name, *words])
    text = output(program, *words, "-h")
    yield f"command {name}"
    for flags in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text, re.MULTILINE):
        yield from (f"flag {name} {flag}" for flag in flags if flag)
    yield from (f"variable {variable}" for variable in re.findall(r"\[env:\s+(\w+)", text))
    subcommands = text.partition("Commands:\n")[2].partition("\n\n")[0]
    for subcommand in re.findall(r"^  ([a-z][\w-]*)", subcommands, re.MULTILINE):
        if subcommand != "help":
            yield from command_line(program, [*words, subcommand])


@contextmanager
def coordinator(ratifyd: Path, directory: Path) -> Iterator[str]:
    port_file = directory / "port"
    arguments = [f"--data-dir={directory / 'data'}", "--listen=127.0.0.1:0", f"--port-file={port_file}"]
    with subprocess.Popen([ratifyd, "serve", *arguments], env={"RUST_LOG": "error"}) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not (port_file.exists() and request(port_file.read_text().strip(), "GET", "/readyz")[0].status == 200):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"{ratifyd} did not become ready")
                time.sleep(0.05)
            yield port_file.read_text().strip()
        finally:
            process.kill()


def request(address: str, method: str, path: str) -> tuple[http.client.HTTPResponse, str]:
    with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response, response.read().decode()


def routes(address: str) -> Iterator[str]:
    """A documented route counts only if the server also routes it."""
    document = json.loads(request(address, "GET", "/openapi.json")[1])
    for path, operations in document["paths"].items():
        allowed = request(address, "OPTIONS", re.sub(r"{\w+}", "x", path))[0].getheader("Allow", "")
        for method in allowed.split(", "):
            if operation := operations.get(method.lower()):
                yield f"route {method} {path}"
                for entry in operation.get("parameters", []):
                    reference = entry.get("$ref", "").rpartition("/")[2]
                    parameter = document["components"]["parameters"][reference] if reference else entry
                    if parameter["in"] == "query":
                        yield f"route {method} {path}?{parameter['name']}"
    if request(address, "GET", "/ui")[0].status < 400:
        yield "route GET /ui"


def metrics_in_source(source: Path) -> Iterator[str]:
    """Covers the metrics that an idle single coordinator does not export: those of jobs and clusters."""
    for file in [*source.glob("sdk/**/src/**/*.rs"), *source.glob("coordinator/src/**/*.rs")]:
        code = re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", file.read_text())[0]
        relative = str(file.relative_to(source))
        if "tests" not in relative and re.search(r"metrics|_gauge\(", relative + code):
            yield from (f"metric {name}" for name in re.findall(r'"(ratified_[a-z_]*[a-z])"', code))
