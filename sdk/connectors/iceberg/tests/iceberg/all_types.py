"""Generates rows of every Iceberg type, and checks with PyIceberg the tables that the sink wrote from them."""

import math
import sys
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq

TIMES = [
    datetime(1969, 12, 31, 23, 59, 59, 999_999),
    datetime(1969, 12, 31, 0, 0, 0, 1),
    datetime(1970, 1, 1),
    datetime(2024, 2, 29, 13, 30),
]
COLUMNS: dict[str, tuple[Any, list[Any]]] = {
    "boolean": (pa.bool_(), [True, False]),
    "int": (pa.int32(), [-1, 0, 34, 2**31 - 1]),
    "long": (pa.int64(), [-(2**62), -11, 2**63 - 1]),
    "float": (pa.float32(), [math.nan, -1.5, 0.0, 2.25]),
    # PyIceberg rounds a double in a partition tuple to single precision.
    "double": (pa.float64(), [0.75, -0.0, math.nan, math.inf, -(2.0**100)]),
    "small": (pa.decimal128(5, 2), [Decimal("-1.29"), Decimal("1.28"), Decimal("0.00"), Decimal("999.99")]),
    "large": (pa.decimal128(38, 2), [Decimal("-0.01"), Decimal("9" * 24 + ".99")]),
    "date": (pa.date32(), [date(1969, 12, 31), date(1, 1, 1), date(2024, 2, 29)]),
    "time": (pa.time64("us"), [time(0), time(23, 59, 59, 999_999)]),
    "local": (pa.timestamp("us"), TIMES),
    "utc": (pa.timestamp("us", "UTC"), [each.replace(tzinfo=UTC) for each in TIMES]),
    "string": (pa.string(), ["", "null", "../a b/%2F=", "日本語" * 40, "\U0010ffff" * 20, "z" * 300]),
    "uuid": (pa.uuid(), [UUID(int=1).bytes, UUID(int=2**127 + 5).bytes]),
    "fixed": (pa.binary(3), [b"\0\0\0", b"\xff\x80\x01"]),
    "binary": (pa.binary(), [b"", b"\x80abc", b"\xff" * 100]),
    "2nd price €": (pa.int32(), [1, 2]),
    "shop": (pa.struct([pa.field("city", pa.string(), False)]), [{"city": "Oslo"}, {"city": "Lima"}]),
    "list": (pa.list_(pa.int64()), [[], [1, None]]),
    "map": (pa.map_(pa.string(), pa.float64()), [[], [("a", 1.0), ("b", None)]]),
}
ROW_COUNT = 8
ROWS = pa.table(
    {"id": pa.array(range(ROW_COUNT))}
    | {name: pa.array(([*values, None] * ROW_COUNT)[:ROW_COUNT], kind) for name, (kind, values) in COLUMNS.items()}
)


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def internal_values(table: Any, field_id: int, ids: list[int]) -> list[Any]:
    """The column's values in Iceberg's internal form, such as days for a date."""
    column = ROWS.take(ids).flatten()[table.schema().find_column_name(field_id)]
    if pa.types.is_temporal(column.type):
        column = column.cast(pa.int32() if column.type == pa.date32() else pa.int64())
    return list(column.to_pylist())


def check_file(table: Any, file: Any) -> None:
    from pyiceberg.conversions import from_bytes

    ids = pq.ParquetFile(file.file_path).read(["id"])["id"].to_pylist()
    assert file.record_count == len(ids)
    for index, field in enumerate(table.spec().fields):
        transform = field.transform.transform(table.schema().find_type(field.source_id))
        for value in internal_values(table, field.source_id, ids):
            assert repr(file.partition[index]) == repr(transform(value)), (field, value, file.partition[index])
    for name in set(ROWS.flatten().column_names) - {"list", "map"}:
        column = table.schema().find_field(name)
        key = column.field_id
        values = internal_values(table, key, ids)
        counts = (file.value_counts[key], file.null_value_counts[key], file.nan_value_counts.get(key, 0))
        assert counts == (len(values), values.count(None), sum(map(is_nan, values))), (name, counts)
        ordered = [value for value in values if value is not None and not is_nan(value)]
        if not ordered or name == "uuid":
            assert key not in file.lower_bounds and key not in file.upper_bounds, name
            continue
        lower = from_bytes(column.field_type, file.lower_bounds[key])
        upper = from_bytes(column.field_type, file.upper_bounds[key]) if key in file.upper_bounds else None
        if name in ("string", "binary"):
            assert min(ordered).startswith(lower) and (upper is None or upper >= max(ordered)), name
        else:
            assert (lower, upper) == (min(ordered), max(ordered)), (name, lower, upper)


def check_filters(table: Any) -> None:
    """Compares filtered reads on each partition column, or on all columns, with filtering the rows here."""
    from pyiceberg import expressions

    filters: Any = expressions
    sources = {table.schema().find_column_name(field.source_id) for field in table.spec().fields}
    for name in (sources or set(COLUMNS)) - {"list", "map", "shop", "shop.city", "uuid", "fixed"}:
        values = ROWS[name].to_pylist()
        pivot = next(value for value in values if value and not is_nan(value))
        for condition, matches in [
            (filters.IsNull(name), [value is None for value in values]),
            (filters.EqualTo(name, pivot), [value == pivot for value in values]),
            (filters.GreaterThan(name, pivot), [value is not None and value > pivot for value in values]),
        ]:
            found = sorted(table.scan(condition, ("id",)).to_arrow()["id"].to_pylist())
            assert found == [row for row, match in enumerate(matches) if match], (condition, found)


def check(uri: str, names: list[str]) -> None:
    from pyiceberg.catalog.rest import RestCatalog

    for name in names:
        print(name, file=sys.stderr)
        table = RestCatalog("test", uri=uri).load_table(name)
        found = sorted(table.scan().to_arrow().to_pylist(), key=lambda row: row["id"])
        assert repr(found) == repr(ROWS.to_pylist()), found
        for task in table.scan().plan_files():
            check_file(table, task.file)
        check_filters(table)


if __name__ == "__main__":
    if sys.argv[1] == "generate":
        pq.write_table(ROWS, sys.argv[2])
    else:
        check(sys.argv[2], sys.argv[3:])
