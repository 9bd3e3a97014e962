#!/usr/bin/env python3
"""Fails if anything that a release made public has disappeared or changed its signature.

Each release's surface is recorded in tests/programs/RELEASE/surface.txt. Never delete a line there: restore the item.
Since 0.8.0, a record has no Rust items. scripts/check-programs guards those that the user docs name.
Only --rust reads the earlier records, because that needs a run of rustdoc.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import programs
from rust_api import Api

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LAST_RELEASE = "97c6e4c1"
# These only choose how librdkafka is built, and need system libraries.
NATIVE_FEATURES = ("tls-vendored", "gssapi")
# These are now aliases, whose methods rustdoc does not list, and a trait with another sealed parent.
# `released_api` in sdk/sinks/sqlx/tests/sqlx/driver_checks.rs has the compiler check the same facts.
CHECKED_BY_COMPILER = re.compile(r"ratified_sqlx::(SqlxSink[: ]|SqlxTransaction |SqlxDatabase trait)")


def rust_api(source: Path) -> tuple[Api, list[str]]:
    """Returns the API of the published crates, and their features."""
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=source))
    packages = [package for package in metadata["packages"] if package["publish"] is None]
    features = [f"{package['name']}/{feature}" for package in packages for feature in package["features"]]
    # tests/docs enables the features of the facade; see all_features in scripts/test.
    enabled = ",".join(name for name in features if not name.endswith(NATIVE_FEATURES) and not name.startswith("ratified/"))
    # The same pass lints the documentation.
    flags = "-Zunstable-options --output-format=json -Dwarnings --cfg=released_paths"
    environment = {**os.environ, "RUSTDOC": str(HERE / "rustdoc"), "RUSTDOCFLAGS": flags}
    command = ["cargo", "doc", "--quiet", "--workspace", "--lib", "--no-deps", "--features", enabled]
    subprocess.run(command, cwd=source, env=environment, check=True)
    libraries = [target["name"] for package in packages for target in package["targets"] if "lib" in target["kind"]]
    docs = Path(metadata["target_directory"], "doc")
    return Api({name: json.loads((docs / f"{name}.json").read_text()) for name in libraries}), features


def read(file: Path) -> Iterator[str]:
    for line in file.read_text().splitlines():
        path, _, rest = line.partition(" ")
        yield from (f"{path} {part}".rstrip() for part in rest.split(" | "))


def spellings(fact: str, renames: list[tuple[str, str]]) -> set[str]:
    """The fact, and its variants in which renamed types have their present names. Types of several crates can share a name."""
    path, space, signature = fact.partition(" ")
    variants = {signature}
    for former, present in renames:
        if former in signature and not signature.startswith("exactly("):
            variants |= {re.sub(rf"\b{former}\b", present, variant) for variant in variants}
    return {path + space + variant for variant in variants}


def is_kept(fact: str, current: set[str]) -> bool:
    """A trait may come to require fewer items. Everything else must be unchanged."""
    path, marker, items = fact.partition(" requires(")
    if not marker:
        return fact in current
    now = [line.removeprefix(path + marker) for line in current if line.startswith(path + marker)]
    return any(set(re.findall(r"\w+", line)) <= set(re.findall(r"\w+", items)) for line in now)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="directory that holds ratifyd and ratify")
    parser.add_argument("--source", type=Path, default=ROOT, help="checkout they were built from")
    parser.add_argument("--record", type=Path, metavar="FILE", help="record flags, keys, metrics and routes")
    parser.add_argument("--rust", action="store_true", help="also check the Rust items of releases before 0.8.0")
    args = parser.parse_args()
    current = set(programs.facts(args.source, args.binaries.resolve()))
    if args.record:
        args.record.write_text("".join(f"{fact}\n" for fact in sorted(current)))
        return 0
    renames: list[tuple[str, str]] = []
    if args.rust:
        api, features = rust_api(args.source)
        current.update(api.facts(), (f"feature {feature}" for feature in features))
        renames = sorted(set(api.renames()))
    records = ROOT.glob(f"tests/programs/{'*' if args.rust else LAST_RELEASE}/surface.txt")
    promised = {fact: file.parent.name for file in records for fact in read(file)}
    checked = (fact for fact in promised if not CHECKED_BY_COMPILER.match(fact))
    broken = sorted(fact for fact in checked if not any(is_kept(one, current) for one in spellings(fact, renames)))
    for fact in broken:
        print(f"removed or changed since {promised[fact]}: {fact}")
    print(f"{len(promised) - len(broken)} of {len(promised)} entries kept")
    return 1 if broken or not promised else 0


if __name__ == "__main__":
    sys.exit(main())
