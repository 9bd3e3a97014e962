#!/usr/bin/env python3
"""Fails if a command, flag, configuration key, metric or route of the last release has disappeared.

They are recorded in tests/programs/RELEASE/surface.txt. Delete a line there only together with its upgrade step.
"""

import argparse
import sys
from pathlib import Path

import programs

ROOT = Path(__file__).resolve().parent.parent.parent
RECORD = ROOT / "tests/programs/97c6e4c1/surface.txt"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="directory that holds ratifyd and ratify")
    parser.add_argument("--source", type=Path, default=ROOT, help="checkout they were built from")
    parser.add_argument("--record", type=Path, metavar="FILE", help="record flags, keys, metrics and routes")
    args = parser.parse_args()
    current = set(programs.facts(args.source, args.binaries.resolve()))
    if args.record:
        args.record.write_text("".join(f"{fact}\n" for fact in sorted(current)))
        return 0
    promised = set(RECORD.read_text().splitlines())
    broken = sorted(promised - current)
    for fact in broken:
        print(f"removed or changed since the last release: {fact}")
    print(f"{len(promised) - len(broken)} of {len(promised)} entries kept")
    return 1 if broken or not promised else 0


if __name__ == "__main__":
    sys.exit(main())
