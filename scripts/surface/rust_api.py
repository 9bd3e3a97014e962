"""Reads the public Rust API from rustdoc's JSON output, following re-exports between crates.

cargo-semver-checks and cargo-public-api stop at a crate's boundary, so they would see the facade as empty.
"""

from collections.abc import Iterator
from typing import Any

from signatures import Json, Signatures

# Implemented by the compiler, and not nameable in stable Rust or not worth recording.
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "Unpin", "UnsafeUnpin", "UnwindSafe"}

Item = tuple[str, Json]
"""A crate name and an item of that crate."""


def kind_of(item: Json) -> tuple[str, Any]:
    [(kind, inner)] = item["inner"].items()
    return kind, inner


class Api:
    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.by_definition: dict[tuple[str, ...], Item] = {
            (entry["kind"], *entry["path"]): (name, crate["index"][key])
            for name, crate in crates.items()
            for key, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and key in crate["index"]
        }

    def root(self, crate: str) -> Item:
        return crate, self.crates[crate]["index"][str(self.crates[crate]["root"])]

    def find(self, crate: str, key: int | None) -> Item | None:
        """None for an item of a third-party crate."""
        item = self.crates[crate]["index"].get(str(key))
        if item and item["crate_id"] == 0:
            return crate, item
        entry = self.crates[crate]["paths"].get(str(key))
        return self.by_definition.get((entry["kind"], *entry["path"])) if entry else None

    def items(self, crate: str, keys: list[int | None]) -> list[Json]:
        index = self.crates[crate]["index"]
        return [index[str(key)] for key in keys if str(key) in index]

    def exports(self, crate: str, module: Json) -> Iterator[tuple[str, Item | None]]:
        for item in self.items(crate, module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            if use and use["is_glob"]:
                raise SystemExit(f"{crate} re-exports {use['source']}::*; list those items by name")
            yield (use["name"], self.find(crate, use["id"])) if use else (item["name"], (crate, item))

    def is_link(self, module: Item, name: str) -> bool:
        """Whether the module re-exports this name with `doc(no_inline)`."""
        items = self.items(module[0], module[1]["inner"]["module"]["items"])
        return any(item["inner"].get("use", {}).get("name") == name and "no_inline" in str(item["attrs"]) for item in items)

    def describe(self, name: str, crate: str, item: Json) -> Iterator[str]:
        """A line for the item, and indented lines for its members."""
        kind, inner = kind_of(item)
        text = Signatures(self.crates[crate]["paths"])
        members: list[Json] = []
        traits: list[str] = []
        if kind == "function":
            yield text.function(name, inner) + ("" if inner["has_body"] else " (required)")
        elif kind == "struct_field":
            yield f"{name}: {text.type(inner)}"
        elif kind in ("constant", "assoc_const", "static"):
            yield f"const {name}: {text.type(inner['type'])}"
        elif kind == "type_alias":
            yield f"type {name} = {text.type(inner['type'])}"
        elif kind == "assoc_type":
            yield f"type {name}: {text.bounds(inner['bounds'])}".removesuffix(": ")
        elif kind == "trait":
            members = self.items(crate, inner["items"])
            yield f"trait {name}: {text.bounds(inner['bounds'])}".removesuffix(": ")
        elif kind in ("struct", "enum", "variant"):
            members = self.items(crate, inner["variants"] if kind == "enum" else fields(inner))
            prefix = "" if kind == "variant" else f"{kind} "
            yield prefix + name + (" (non-exhaustive)" if "non_exhaustive" in item["attrs"] else "")
            for block in (one["inner"]["impl"] for one in self.items(crate, inner.get("impls", []))):
                if block["trait"] is None:
                    members += self.items(crate, block["items"])
                elif not (block["blanket_impl"] or block["is_negative"]):
                    traits.append(text.path(block["trait"]))
        else:
            yield f"{kind} {name}"
        if implemented := sorted(set(traits) - IGNORED_TRAITS):
            yield f"  impl {', '.join(implemented)}"
        for member in members:
            yield from (f"  {line}" for line in self.describe(member["name"], crate, member))


def fields(inner: Json) -> list[int | None]:
    """The public fields of a struct or variant."""
    if isinstance(inner["kind"], str):
        return []
    shape = next(iter(inner["kind"].values()))
    return shape if isinstance(shape, list) else list(shape["fields"])
