"""Reads a sink's output without the SDK, and prints the ids of the rows that are stored as meant and of all others."""

import datetime
import decimal
import json
import os
import pathlib
import sys
import uuid


def json_rows(text):
    return [json.loads(line, parse_float=decimal.Decimal) for line in text.splitlines() if line]


def rows(kind, place):
    if kind == "json":
        return json_rows(place)
    if kind == "files":
        return [row for path in pathlib.Path(place).glob("*.jsonl") for row in json_rows(path.read_text())]
    if kind == "parquet":
        import pyarrow.parquet

        paths = pathlib.Path(place).glob("rows/*.parquet")
        return [row for path in paths for row in pyarrow.parquet.read_table(path).to_pylist()]
    if kind == "ingest":
        import pyarrow.parquet

        # An empty cell of a text column is an empty string.
        found = pyarrow.parquet.read_table(pathlib.Path(place) / "parquet").to_pylist()
        return [{name: value for name, value in row.items() if value != ""} for row in found]
    if kind == "delta":
        import deltalake

        return deltalake.DeltaTable(place).to_pyarrow_table().to_pylist()
    from pyiceberg.catalog.rest import RestCatalog

    uri, table = place.split()
    return RestCatalog("test", uri=uri).load_table(table).scan().to_arrow().to_pylist()


MEANING = {
    "amount": lambda value: decimal.Decimal(str(value)),
    "ratio": float,
    "at": lambda value: datetime.datetime.fromisoformat(str(value)),
    "key": lambda value: uuid.UUID(bytes=value) if isinstance(value, bytes) else uuid.UUID(str(value)),
    "note": str,
}


def is_as_meant(row, column, text):
    stored = {name: value for name, value in row.items() if name != "id" and value is not None}
    if stored == {column: text}:
        return True
    return list(stored) == [column] and MEANING[column](stored[column]) == MEANING[column](text)


cases, outputs = json.loads(pathlib.Path(sys.argv[1]).read_text())
results = []
for kind, place in outputs:
    verdicts = [(row["id"], is_as_meant(row, *cases[row["id"]])) for row in rows(kind, place)]
    results.append([[number for number, verdict in verdicts if verdict == wanted] for wanted in (True, False)])
print(json.dumps(results), flush=True)
# Arrow's threads sometimes abort a normal exit of the interpreter.
os._exit(0)
