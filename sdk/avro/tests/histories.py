"""Prints seeded histories of compatible schemas, with records of each version and fastavro's resolution of them."""

import copy
import io
import itertools
import json
import random
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import fastavro

PROMOTIONS = {"int": ["long", "double"], "long": ["double"]}
NUMBERS = itertools.count()


def new_type(depth: int) -> Any:
    kind = random.choice(["int", "long", "double", "string", "boolean", "time", "enum"] + ["optional", "array", "map", "record"] * (depth < 3))
    if kind == "time":
        return {"type": "long", "logicalType": "timestamp-millis"}
    if kind == "enum":
        return {"type": "enum", "name": f"E{next(NUMBERS)}", "symbols": ["OTHER", "A", "B"], "default": "OTHER"}
    if kind == "optional":
        inner = new_type(depth + 1)
        return inner if isinstance(inner, list) else ["null", inner]
    if kind in ("array", "map"):
        return {"type": kind, "items" if kind == "array" else "values": new_type(depth + 1)}
    return new_record(depth + 1) if kind == "record" else kind


def new_field(depth: int) -> dict[str, Any]:
    return {"name": f"f{next(NUMBERS)}", "type": new_type(depth)}


def new_record(depth: int) -> dict[str, Any]:
    return {"type": "record", "name": f"R{next(NUMBERS)}", "fields": [new_field(depth) for _ in range(random.randint(1, 5))]}


def value_of(schema: Any) -> Any:
    if isinstance(schema, list):
        return value_of(random.choice(schema))
    kind = schema if isinstance(schema, str) else schema.get("logicalType", schema["type"])
    if kind.startswith("timestamp"):
        return datetime(2020, 1, 1, tzinfo=UTC) + timedelta(milliseconds=random.randrange(1 << 37))
    if kind == "record":
        return {field["name"]: value_of(field["type"]) for field in schema["fields"]}
    if kind == "array":
        return [value_of(schema["items"]) for _ in range(random.randrange(3))]
    if kind == "map":
        return {key: value_of(schema["values"]) for key in random.sample("abc", random.randrange(3))}
    if kind == "enum":
        return random.choice(schema["symbols"])
    scalars = {"int": random.randrange(-(1 << 31), 1 << 31), "long": random.randrange(-(1 << 52), 1 << 52), "double": random.randrange(999) / 8}
    return {**scalars, "string": random.choice(["", "né", "東京"]), "boolean": random.random() < 0.5, "null": None}[kind]


def evolve(schema: Any) -> Any:
    """Changes a schema so that it can still read all its earlier versions."""
    changes = random.random() < 0.3
    if isinstance(schema, str):
        return random.choice(PROMOTIONS.get(schema, [schema])) if changes else schema
    if isinstance(schema, list):
        return [evolve(branch) for branch in schema]
    for child in {"items", "values"} & schema.keys():
        schema[child] = evolve(schema[child])
    if "logicalType" in schema and changes:
        schema["logicalType"] = random.choice(["timestamp-millis", "timestamp-micros"])
    if "symbols" in schema and changes:
        schema["symbols"] = ["OTHER", f"S{next(NUMBERS)}", random.choice(schema["symbols"][1:])]
    if "fields" in schema:
        evolve_fields(schema["fields"])
    return schema


def evolve_fields(fields: list[dict[str, Any]]) -> None:
    for field in fields:
        if "default" not in field:
            field["type"] = evolve(field["type"])
            if random.random() < 0.1 and not isinstance(field["type"], list):
                field["type"] = ["null", field["type"]]
        if random.random() < 0.2:
            field["aliases"] = [*field.get("aliases", []), field["name"]]
            field["name"] = f"f{next(NUMBERS)}"
    random.shuffle(fields)
    if len(fields) > 1 and random.random() < 0.3:
        fields.pop()
    if random.random() < 0.5:
        kind = random.choice(["long", "double", "string", "boolean", ["null", "int"], {"type": "array", "items": "string"}])
        fields.append({"name": f"f{next(NUMBERS)}", "type": kind, "default": None if isinstance(kind, list) else value_of(kind)})


def as_text(time: datetime) -> str:
    return time.isoformat(timespec="milliseconds" if time.microsecond else "seconds").replace("+00:00", "Z")


def history(seed: int) -> dict[str, Any]:
    random.seed(seed)
    versions = [new_record(0)]
    for _ in range(random.randint(1, 4)):
        versions.append(evolve(copy.deepcopy(versions[-1])))
    records = []
    for (index, writer), _ in itertools.product(enumerate(versions), range(3)):
        datum = io.BytesIO()
        fastavro.schemaless_writer(datum, writer, value_of(writer))
        records.append([index, list(datum.getvalue()), fastavro.schemaless_reader(io.BytesIO(datum.getvalue()), writer, versions[-1])])
    return {"versions": [json.dumps(version) for version in versions], "records": records}


print(json.dumps([history(seed) for seed in range(int(sys.argv[1]))], default=as_text))
