"""Lists the public Rust API from rustdoc's JSON output, following re-exports between crates.

cargo-semver-checks and cargo-public-api stop at a crate's boundary, so they would see the facade as empty.
"""

from collections.abc import Iterator
from typing import Any

from signatures import Json, Signatures

# Implemented by the compiler, and not nameable in stable Rust or not worth freezing.
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"}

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

    def facts(self) -> Iterator[str]:
        """A line for each path, and for each thing that a program may rely on about the item at that path."""
        queue = [(name, self.find(name, crate["root"])) for name, crate in sorted(self.crates.items())]
        for path, found in queue:
            yield path
            if found is None:
                continue
            crate, item = found
            if "module" in item["inner"]:
                queue.extend((f"{path}::{name}", child) for name, child in self.exports(crate, item))
            else:
                yield from self.describe(path, crate, item)

    def find(self, crate: str, key: int | None) -> Item | None:
        """None for an item of a third-party crate."""
        item = self.crates[crate]["index"].get(str(key))
        if item and item["crate_id"] == 0:
            return crate, item
        entry = self.crates[crate]["paths"].get(str(key))
        return self.by_definition.get((entry["kind"], *entry["path"])) if entry else None

    def aliased(self, crate: str, item: Json) -> Item | None:
        """The definition that a type alias or a re-export names."""
        kind, inner = kind_of(item)
        target = inner["type"].get("resolved_path") if kind == "type_alias" else inner if kind == "use" else None
        return self.find(crate, target["id"]) if target else None

    def renames(self) -> Iterator[tuple[str, str]]:
        """Each former name of a type, with its present name."""
        for name, crate in self.crates.items():
            for item in crate["index"].values():
                kind, inner = kind_of(item)
                is_alias = kind == "use" or (kind == "type_alias" and item["deprecation"])
                target = self.aliased(name, item) if is_alias and item["crate_id"] == 0 else None
                if target and kind_of(target[1])[0] in ("struct", "enum", "trait", "type_alias"):
                    former = inner["name"] if kind == "use" else item["name"]
                    if former != target[1]["name"]:
                        yield former, target[1]["name"]

    def items(self, crate: str, keys: list[int | None]) -> list[Json]:
        index = self.crates[crate]["index"]
        return [index[str(key)] for key in keys if str(key) in index]

    def exports(self, crate: str, module: Json) -> list[tuple[str, Item | None]]:
        named: list[tuple[str, Item | None]] = []
        globbed: list[tuple[str, Item | None]] = []
        for item in self.items(crate, module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            if not use:
                named.append((item["name"], (crate, item)))
            elif not use["is_glob"]:
                named.append((use["name"], self.find(crate, use["id"])))
            elif source := self.find(crate, use["id"]):
                globbed += self.exports(*source)
        shadowing = {name for name, _ in named}
        return named + [export for export in globbed if export[0] not in shadowing]

    def describe(self, path: str, crate: str, item: Json) -> Iterator[str]:
        kind, inner = kind_of(item)
        text = Signatures(self.crates[crate]["paths"])
        members: list[Json] = []
        if kind == "function":
            yield f"{path} {text.function(inner)}"
        elif kind == "struct_field":
            yield f"{path} field {text.type(inner)}"
        elif kind in ("constant", "assoc_const", "static", "type_alias"):
            yield f"{path} {kind} {text.type(inner['type'])}"
            # A renamed type keeps its members under the alias with its released name.
            if kind == "type_alias" and item["deprecation"] and (target := self.aliased(crate, item)):
                yield from self.describe(path, *target)
        elif kind == "assoc_type":
            yield f"{path} type {text.bounds(inner['bounds'])}".rstrip()
        elif kind == "trait":
            members = self.items(crate, inner["items"])
            yield f"{path} trait({text.bounds(inner['bounds'])})"
            yield f"{path} requires({', '.join(sorted(member['name'] for member in members if is_required(member)))})"
        elif kind in ("struct", "enum", "variant"):
            keys, has_hidden = (inner["variants"], inner["has_stripped_variants"]) if kind == "enum" else fields(inner)
            members = self.items(crate, keys)
            if has_hidden or "non_exhaustive" in item["attrs"]:
                yield path
            else:
                # Programs construct or match these without `..`, so an addition breaks them too.
                yield f"{path} exactly({', '.join(sorted(member['name'] for member in members))})"
            for block in (one["inner"]["impl"] for one in self.items(crate, inner.get("impls", []))):
                if block["trait"] is None:
                    members += self.items(crate, block["items"])
                    yield from self.methods_with_default(path, crate, item, block)
                elif not (block["blanket_impl"] or block["is_negative"] or text.path(block["trait"]) in IGNORED_TRAITS):
                    yield f"{path} impl {text.path(block['trait'])}"
        for member in members:
            yield from self.describe(f"{path}::{member['name']}", crate, member)

    def methods_with_default(self, path: str, crate: str, item: Json, block: Json) -> Iterator[str]:
        """A type may gain a last parameter with a default. Its methods must then be unchanged under that default."""
        parameters = kind_of(item)[1]["generics"]["params"]
        default = parameters[-1]["kind"].get("type", {}).get("default") if parameters else None
        if default is None:
            return
        arguments = (block["for"]["resolved_path"]["args"] or {}).get("angle_bracketed", {}).get("args", [])
        name = arguments[-1].get("type", {}).get("generic") if len(arguments) == len(parameters) else None
        if name is None:
            return
        text = Signatures(self.crates[crate]["paths"], item["id"], {name: default})
        for member in self.items(crate, block["items"]):
            if "function" in member["inner"]:
                yield f"{path}::{member['name']} {text.function(member['inner']['function'])}"


def fields(inner: Json) -> tuple[list[int | None], bool]:
    """The public fields of a struct or variant, and whether it has others."""
    if isinstance(inner["kind"], str):
        return [], False
    shape = next(iter(inner["kind"].values()))
    return (shape, None in shape) if isinstance(shape, list) else (shape["fields"], shape["has_stripped_fields"])


def is_required(member: Json) -> bool:
    kind, inner = kind_of(member)
    return not inner[{"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[kind]]
