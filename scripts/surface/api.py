#!/usr/bin/env python3
"""Writes the public API of the crate `ratified` to sdk/api.txt, so that a change to it shows in a review.

It fails if an item has two paths. The prelude, the short paths at the crate's root and `spi` do not count.
"""

import argparse
import difflib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from rust_api import Api, Item, kind_of

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
SNAPSHOT = ROOT / "sdk/api.txt"
HEADER = "The public API of `ratified` with all features, without `spi`. scripts/surface/api.py writes this file."
# The first two only choose how librdkafka is built, and need system libraries.
OMITTED_FEATURES = ("tls-vendored", "gssapi", "/simulation")
# The facade's other features only enable those of its dependencies.
FACADE_FEATURES = ("avro", "delta", "embedded", "full", "iceberg", "nats", "pulsar", "sqlx-postgres")
SHORT_PATHS = ("ratified", "ratified::prelude")
TYPES = ("struct", "enum", "trait", "type_alias")


def document() -> Api:
    """Runs rustdoc on the published crates. The same pass lints their documentation."""
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT))
    packages = [package for package in metadata["packages"] if package["publish"] is None]
    features = [f"{package['name']}/{feature}" for package in packages for feature in package["features"]]
    enabled = [name for name in features if not name.startswith("ratified/") and not name.endswith(OMITTED_FEATURES)]
    # With tests/features, Cargo reuses the third-party crates that Clippy has checked.
    names = [package["name"] for package in packages] + ["ratified-features"]
    command = ["cargo", "doc", "--lib", "--no-deps", "--locked", *(f"--package={name}" for name in names)]
    command += ["--features", ",".join([*enabled, *FACADE_FEATURES, "ratified-features/connectors"])]
    flags = "-Zunstable-options --output-format=json -Dwarnings"
    environment = {**os.environ, "RUSTDOC": str(HERE / "rustdoc"), "RUSTDOCFLAGS": flags}
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    libraries = [target["name"] for package in packages for target in package["targets"] if "lib" in target["kind"]]
    docs = Path(metadata["target_directory"], "doc")
    return Api({name: json.loads((docs / f"{name}.json").read_text()) for name in libraries})


def exports(api: Api, path: str, module: Item) -> Iterator[tuple[str, str, Item | None]]:
    """The module, name and item of each export. A short path to a module is not followed."""
    for name, found in sorted(api.exports(*module), key=lambda export: export[0]):
        if name == "spi":
            continue
        if found and kind_of(found[1])[0] == "module" and not api.is_link(module, name):
            yield from exports(api, f"{path}::{name}", found)
        else:
            yield path, name, found


def snapshot(api: Api) -> str:
    entries = sorted(exports(api, "ratified", api.root("ratified")), key=lambda entry: entry[0])
    homes: dict[tuple[str, int], str] = {}
    for module, name, found in sorted(entries, key=lambda entry: entry[0] in SHORT_PATHS):
        if found:
            home = homes.setdefault((found[0], found[1]["id"]), f"{module}::{name}")
            if home != f"{module}::{name}" and module not in SHORT_PATHS:
                sys.exit(f"{home} is also {module}::{name}; keep one of these paths")
    lines: list[str] = []
    types = 0
    previous = None
    for module, name, found in entries:
        if module != previous:
            lines += ["", f"mod {module}"]
            previous = module
        if found is None or kind_of(found[1])[0] == "module":
            lines.append(f"  use {name}")
        elif (home := homes[found[0], found[1]["id"]]) != f"{module}::{name}":
            lines.append(f"  use {home}")
        else:
            types += kind_of(found[1])[0] in TYPES
            lines += (f"  {line}" for line in api.describe(name, *found))
    return "\n".join([HEADER, f"It has {types} types.", *lines, ""])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the file is out of date")
    args = parser.parse_args()
    current = snapshot(document())
    if not args.check:
        SNAPSHOT.write_text(current)
        return 0
    changes = list(difflib.unified_diff(SNAPSHOT.read_text().splitlines(), current.splitlines(), lineterm=""))
    if changes:
        sys.exit("\n".join([*changes, "the public API has changed; if you intend that, run scripts/surface/api.py"]))
    print("sdk/api.txt is up to date")
    return 0


if __name__ == "__main__":
    sys.exit(main())
