"""Writes Parquet files with every logical type, lists the loads to run, and checks their output without the SDK."""

import datetime as dt
import json
import math
import os
import pathlib
import pickle
import sys
import uuid
from decimal import Decimal
from typing import Any, NamedTuple

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

UTC = dt.timezone.utc
NOON = dt.datetime(2024, 7, 1, 12, 0, 0, 123000)
KEY = uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")
SINKS = ("parquet", "postgres", "delta", "iceberg")
NO_LAKE = ("parquet", "postgres")


class Type(NamedTuple):
    """A value, and how each writer and PostgreSQL declare it. A writer without such a type has None."""

    value: Any
    arrow: Any
    duckdb: str | None
    postgres: str
    sinks: tuple[str, ...] = SINKS
    in_polars: bool = True


TYPES = {
    "flag": Type(True, pa.bool_(), "true", "boolean"),
    "i8": Type(-128, pa.int8(), "(-128)::tinyint", "smallint"),
    "i16": Type(-32768, pa.int16(), "(-32768)::smallint", "smallint"),
    "i32": Type(2**31 - 1, pa.int32(), "2147483647::int", "int"),
    "i64": Type(2**63 - 1, pa.int64(), "9223372036854775807", "bigint"),
    "u8": Type(255, pa.uint8(), "255::utinyint", "int"),
    "u16": Type(65535, pa.uint16(), "65535::usmallint", "int"),
    "u32": Type(2**32 - 1, pa.uint32(), "4294967295::uinteger", "bigint"),
    "u64": Type(2**64 - 1, pa.uint64(), "18446744073709551615::ubigint", "numeric", NO_LAKE),
    "f16": Type(1.5, pa.float16(), None, "real", NO_LAKE, False),
    "f32": Type(0.25, pa.float32(), "0.25::float", "real"),
    "f64": Type(0.1, pa.float64(), "0.1::double", "float8"),
    "nan": Type(math.nan, pa.float64(), "'nan'::double", "float8"),
    "d9": Type(Decimal("-12.30"), pa.decimal128(9, 2), "(-12.30)::decimal(9, 2)", "numeric"),
    "d38": Type(Decimal("1" * 28), pa.decimal128(38, 10), f"'{'1' * 28}'::decimal(38, 10)", "numeric"),
    "d76": Type(Decimal("7" * 60 + ".5"), pa.decimal256(76, 1), None, "numeric", NO_LAKE, False),
    "string": Type("a\t\"東京\"", pa.string(), "'a' || chr(9) || '\"東京\"'", "text"),
    "category": Type("b", pa.dictionary(pa.int8(), pa.string()), "'b'::enum('a', 'b')", "text"),
    "bytes": Type(b"\0\xff", pa.binary(), "'\\x00\\xff'::blob", "bytea"),
    "fixed": Type(b"abc", pa.binary(3), None, "bytea"),
    "key": Type(KEY, pa.uuid(), f"'{KEY}'::uuid", "uuid", in_polars=False),
    "document": Type('{"x": 1}', pa.json_(), "'{\"x\": 1}'::json", "text", in_polars=False),
    "day": Type(dt.date(9999, 12, 31), pa.date32(), "'9999-12-31'::date", "date"),
    "time_ms": Type(NOON.time(), pa.time32("ms"), None, "time", (*NO_LAKE, "iceberg")),
    "time_us": Type(NOON.time(), pa.time64("us"), "'12:00:00.123'::time", "time", (*NO_LAKE, "iceberg")),
    "time_ns": Type(NOON.time(), pa.time64("ns"), None, "time", (*NO_LAKE, "iceberg")),
    "local_ms": Type(NOON, pa.timestamp("ms"), f"'{NOON}'::timestamp_ms", "timestamp"),
    "local_us": Type(NOON, pa.timestamp("us"), f"'{NOON}'::timestamp", "timestamp"),
    "local_ns": Type(NOON, pa.timestamp("ns"), f"'{NOON}'::timestamp_ns", "timestamp"),
    "instant": Type(NOON.replace(tzinfo=UTC), pa.timestamp("us", "Europe/Berlin"), f"'{NOON}Z'::timestamptz", "timestamptz"),
    "duration": Type(dt.timedelta(seconds=90.5), pa.duration("ms"), None, "interval", NO_LAKE),
    "span": Type("1 year 2 mons 3 days 600:00:00.5", None, "interval '14 months 3 days 600 hours 0.5 seconds'", "interval", NO_LAKE),
    "numbers": Type([1, None, 3], pa.list_(pa.int64()), "[1, NULL, 3]", "bigint[]"),
    "pair": Type([1, 2], pa.list_(pa.int32(), 2), None, "int[]"),
    "child": Type({"k": "v"}, pa.struct([("k", pa.string())]), "{'k': 'v'}", "jsonb"),
    "lookup": Type([(1, "a")], pa.map_(pa.int32(), pa.string()), "map {1: 'a'}", "jsonb", in_polars=False),
    "nothing": Type(None, pa.null(), None, "text", NO_LAKE),
}
# Only a dead letter must keep these.
ODD = "SELECT 'infinity'::date a, '-infinity'::timestamp b, map {[1]: 'x'} c, [{'d': '-inf'::float}] d, '24:00'::time e"
# For each column: the first file, the second, and PostgreSQL's type.
DRIFTS = {
    "gap": (pa.array([1]), pa.array([2.0]), "bigint"),
    "empty": (pa.array(["x"]), pa.array([None]), "text"),
    "smaller": (pa.array([Decimal("110.25")]), pa.array([Decimal("1.50")]), "numeric"),
    "unit": (pa.array([NOON], pa.timestamp("ns")), pa.array([NOON], pa.timestamp("us")), "timestamp"),
    "narrower": (pa.array([1]), pa.array([2], pa.int32()), "bigint"),
    "absent": (pa.array([1]), None, "bigint"),
    "price": (pa.array([Decimal(1)], pa.decimal128(38, 18)), pa.array([4.11]), "numeric(38, 18)"),
    "ratio": (pa.array([1.5]), pa.array([Decimal("4.11")], pa.decimal128(38, 18)), "float8"),
}
INT96 = [dt.datetime(2024, 7, 1, 10), dt.datetime(9999, 12, 31), dt.datetime(1, 1, 1)]


def write(writer: str, types: dict[str, Type], path: str) -> dict[str, Type]:
    """Writes a row of values and a row of nulls, and returns the columns that the writer has."""
    if writer == "duckdb":
        types = {name: kind for name, kind in types.items() if kind.duckdb}
        values = ", ".join(f"{kind.duckdb} AS {name}" for name, kind in types.items())
        duckdb.sql(f"COPY (SELECT 0 AS id, {values} UNION ALL BY NAME SELECT 1 AS id) TO '{path}' (FORMAT parquet)")
        return types
    types = {name: kind for name, kind in types.items() if kind.arrow and (kind.in_polars or writer != "polars")}
    columns = {name: pa.array([stored(kind.value), None], kind.arrow) for name, kind in types.items()}
    table = pa.table({"id": [0, 1]} | columns)
    pl.from_arrow(table).write_parquet(path) if writer == "polars" else pq.write_table(table, path)
    return types


def stored(value: Any) -> Any:
    return value.bytes if isinstance(value, uuid.UUID) else value


def loads_of_types() -> list[dict[str, Any]]:
    os.mkdir("all")
    duckdb.sql(f"COPY ({ODD}) TO 'all/odd.parquet'")
    loads = []
    for writer in ("pyarrow", "polars", "duckdb"):
        write(writer, TYPES, f"all/{writer}.parquet")
        for sink in SINKS:
            path = f"{writer}_{sink}.parquet"
            types = write(writer, {name: kind for name, kind in TYPES.items() if sink in kind.sinks}, path)
            rows = [{name: kind.value for name, kind in types.items()}, dict.fromkeys(types)]
            columns = {name: kind.postgres for name, kind in types.items()}
            loads.append(load(writer, sink, path, path, columns, rows))
    return loads


def loads_of_drifts() -> list[dict[str, Any]]:
    os.makedirs("drift/day=2026-01-01/month=09")
    tables = [{name: drift[n] for name, drift in DRIFTS.items() if drift[n] is not None} for n in range(2)]
    for n, columns in enumerate(tables):
        pq.write_table(pa.table({"id": [n]} | columns), f"drift/day=2026-01-01/month=09/{n}.parquet")
    partitions = {"day": [dt.date(2026, 1, 1)], "month": [9]}
    pq.write_table(pa.table({"id": [0]} | tables[0] | partitions), "drift.parquet")
    rows = [dict.fromkeys(DRIFTS) | pa.table(columns | partitions).to_pylist()[0] for columns in tables]
    columns = {name: drift[2] for name, drift in DRIFTS.items()} | {"day": "date", "month": "int"}
    return [load("drift", sink, "drift/day=2026-01-01/*/*.parquet", "drift.parquet", columns, rows) for sink in SINKS]


def loads_of_int96() -> list[dict[str, Any]]:
    instants = pa.array(INT96, pa.timestamp("us", "UTC"))
    table = pa.table({"id": range(3), "instant": instants, "local": instants})
    for path in ("int96.parquet", "all/int96.parquet"):
        pq.write_table(table, path, use_deprecated_int96_timestamps=True, store_schema=False)
    pq.write_table(table.set_column(2, "local", pa.array(INT96)), "times.parquet")
    rows = [{"instant": time.replace(tzinfo=UTC), "local": time} for time in INT96]
    columns = {"instant": "timestamptz", "local": "timestamp"}
    return [load("int96", sink, "int96.parquet", "times.parquet", columns, rows) for sink in SINKS]


def load(kind: str, sink: str, files: str, schema: str, columns: dict[str, str], rows: list[Any]) -> dict[str, Any]:
    if sink == "postgres":
        schema = ", ".join(f'"{name}" {declared}' for name, declared in ({"id": "bigint"} | columns).items())
    return {"name": f"{kind}_{sink}", "sink": sink, "input": files, "schema": schema, "rows": rows}


def read(name: str, sink: str) -> list[dict[str, Any]]:
    if sink == "postgres":
        return [json.loads(line, parse_float=Decimal) for line in pathlib.Path(name).read_text().splitlines()]
    if sink == "delta":
        import deltalake

        return deltalake.DeltaTable(name).to_pyarrow_table().to_pylist()
    if sink == "iceberg":
        from pyiceberg.catalog.rest import RestCatalog

        return RestCatalog("test", uri=sys.argv[2]).load_table(f"shop.{name}").scan().to_arrow().to_pylist()
    rows = pq.read_table(f"{name}/rows").to_pylist()
    if "span" in rows[0]:
        spans = duckdb.sql(f"SELECT replace(span::text, 'months', 'mons') FROM '{name}/rows/*.parquet'").fetchall()
        return [row | {"span": span} for row, (span,) in zip(rows, spans, strict=True)]
    return rows


def is_equal(meant: Any, found: Any) -> bool:
    """PostgreSQL's values arrive as JSON."""
    if meant is None or found is None:
        return meant is found
    if isinstance(meant, float | Decimal):
        return str(found).lower() == "nan" if math.isnan(meant) else Decimal(str(found)) == Decimal(str(meant))
    if isinstance(meant, uuid.UUID):
        return found in (meant, meant.bytes, str(meant))
    if isinstance(meant, list) and isinstance(found, dict):
        return {str(key): value for key, value in meant} == found
    if isinstance(found, str) and isinstance(meant, bytes):
        return found == "\\x" + meant.hex()
    if isinstance(found, str) and isinstance(meant, dt.timedelta):
        return dt.datetime.fromisoformat(f"2000-01-01 {found}") - dt.datetime(2000, 1, 1) == meant
    if isinstance(found, str) and isinstance(meant, dt.date | dt.time):
        return type(meant).fromisoformat(found) == meant
    return meant == found


def check(loads: list[dict[str, Any]]) -> list[str]:
    wrong = []
    for each in loads:
        rows = sorted(read(each["name"], each["sink"]), key=lambda row: row["id"])
        for meant, found in zip(each["rows"], rows, strict=True):
            wrong += [f"{each['name']}.{name}: {found[name]!r}" for name in meant if not is_equal(meant[name], found[name])]
    return wrong


def main() -> None:
    if sys.argv[1] == "generate":
        loads = loads_of_types() + loads_of_drifts() + loads_of_int96()
        pathlib.Path("loads").write_bytes(pickle.dumps(loads))
        print(json.dumps([each | {"rows": None} for each in loads]), flush=True)
    elif wrong := check(pickle.loads(pathlib.Path("loads").read_bytes())):
        sys.exit("\n".join(wrong))
    # Arrow's threads sometimes abort a normal exit of the interpreter.
    os._exit(0)


main()
