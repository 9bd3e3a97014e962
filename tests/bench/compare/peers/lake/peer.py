"""Inputs and independent reads for compare-lake.

A table is two arguments: a catalog URL and a name for Iceberg, or an empty string and a directory for Delta Lake.
"""

import sys
from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

CHUNK = 100_000


def purchases(rows: int) -> Iterator[pa.Table]:
    """Seeded rows with the columns of the grocery data. `basket_id` counts from 0, and there are 1,000 stores."""
    for start in range(0, rows, CHUNK):
        yield chunk(start, min(CHUNK, rows - start))


def chunk(start: int, rows: int) -> pa.Table:
    def below(limit: int) -> pa.Array:
        return pc.floor(pc.multiply(pc.random(rows, initializer=start + limit), limit)).cast(pa.int64())

    ids = pa.array(range(start, start + rows), pa.int64())
    return pa.table(
        {
            "household_id": below(2_500),
            "store_id": below(1_000),
            "basket_id": ids,
            "product_id": below(70_000),
            "quantity": below(6),
            "sales_value": pc.divide(below(2_000), 100.0),
            "retail_disc": pc.divide(below(300), 100.0),
            "coupon_disc": pc.divide(below(4), 4.0),
            "coupon_match_disc": pc.divide(below(2), 4.0),
            "week": below(53).cast(pa.int32()),
            "transaction_timestamp": pc.add(ids, 1_483_228_800).cast(pa.timestamp("s")).cast(pa.timestamp("us")),
        }
    )


def generate(path: str, rows: int) -> None:
    with pq.ParquetWriter(path, chunk(0, 1).schema) as writer:
        for table in purchases(rows):
            writer.write_table(table)


def verify(catalog: str, name: str, rows: int) -> None:
    """Fails unless the table has every row once. Prints the number of data files."""
    if catalog:
        from pyiceberg.catalog.rest import RestCatalog

        files = [task.file.file_path for task in RestCatalog("peer", uri=catalog).load_table(name).scan().plan_files()]
    else:
        from deltalake import DeltaTable

        files = DeltaTable(name).file_uris()
    ids = pa.concat_tables(pq.ParquetFile(file).read(["basket_id"]) for file in files)["basket_id"]
    found = (len(ids), pc.count_distinct(ids).as_py())
    if found != (rows, rows):
        sys.exit(f"{name} has {found[0]} rows, {found[1]} of them distinct; expected {rows}")
    print(len(files))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["generate", path, count]:
            generate(path, int(count))
        case ["verify", catalog, name, count]:
            verify(catalog, name, int(count))
        case _:
            sys.exit("run this script through compare-lake")
