"""Renders rustdoc's types as text. Argument names, lifetimes and module paths are left out: they are free to change."""

import re
from typing import Any

Json = dict[str, Any]


class Signatures:
    def __init__(self, paths: Json) -> None:
        self.paths = paths

    def function(self, name: str, function: Json) -> str:
        generics, signature = function["generics"], function["sig"]
        bounded = [
            (parameter["name"], parameter["kind"]["type"]["bounds"])
            for parameter in generics["params"]
            if "type" in parameter["kind"] and not parameter["kind"]["type"]["is_synthetic"]
        ] + [
            (self.type(predicate["bound_predicate"]["type"]), predicate["bound_predicate"]["bounds"])
            for predicate in generics["where_predicates"]
            if "bound_predicate" in predicate
        ]
        where = ", ".join(sorted(f"{one}: {self.bounds(bounds)}" for one, bounds in bounded if self.bounds(bounds)))
        prefix = "".join(f"{word} " for word in ("const", "async") if function["header"][f"is_{word}"])
        call = self.call([argument for _, argument in signature["inputs"]], signature["output"])
        # Shows a method of `#[async_trait]` as it is written.
        if boxed := re.fullmatch(r"(.*) -> Pin<Box<dyn Future<Output = (.*)> \+ Send>>", call):
            prefix = "async "
            call = f"{boxed[1]} -> {boxed[2]}"
        return f"{prefix}fn {name}{call}" + (f" where {where}" if where else "")

    def call(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(self.path(one["trait_bound"]["trait"]) for one in bounds if "trait_bound" in one))

    def path(self, path: Json) -> str:
        known = self.paths.get(str(path["id"]))
        name: str = known["path"][-1] if known else path["path"].rpartition("::")[2]
        arguments = path["args"] or {}
        if call := arguments.get("parenthesized"):
            return name + self.call(call["inputs"], call["output"])
        angled = arguments.get("angle_bracketed", {"args": [], "constraints": []})
        types = [one["type"] for one in angled["args"] if "type" in one]
        parts = [self.type(one) for one in types] + [
            f"{one['name']} = {self.type(one['binding']['equality']['type'])}"
            for one in angled["constraints"]
            if "equality" in one["binding"]
        ]
        return f"{name}<{', '.join(parts)}>" if parts else name

    def type(self, value: Json) -> str:
        kind, inner = next(iter(value.items()))
        match kind:
            case "generic" | "primitive":
                return str(inner)
            case "resolved_path":
                return self.path(inner)
            case "borrowed_ref":
                return ("&mut " if inner["is_mutable"] else "&") + self.type(inner["type"])
            case "tuple":
                return self.call(inner, None)
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "impl_trait":
                return "impl " + self.bounds(inner)
            case "dyn_trait":
                return "dyn " + " + ".join(sorted(self.path(one["trait"]) for one in inner["traits"]))
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
            case "function_pointer":
                return "fn" + self.call([argument for _, argument in inner["sig"]["inputs"]], inner["sig"]["output"])
        raise ValueError(f"rustdoc type kind {kind!r} is not supported; add it to {__file__}")
