"""Reads, writes and maintains a Delta table with `deltalake`, independently of the sink."""

import operator
import shutil
from pathlib import Path
from typing import Any

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, Field, PostCommitHookProperties, write_deltalake
from deltalake.schema import PrimitiveType
from pyarrow import dataset, parquet

COMPARISONS: dict[str, Any] = {
    "=": operator.eq,
    "<": operator.lt,
    ">": operator.gt,
    "<=": operator.le,
    ">=": operator.ge,
}


class Table:
    """One table. The configuration has its `uri` and optional storage `properties`."""

    def __init__(self, config: dict[str, Any]) -> None:
        self.uri: str = config["uri"]
        self.options: dict[str, str] = dict(config.get("properties", {}))
        self.saved = 0

    def load(self) -> DeltaTable:
        return DeltaTable(self.uri, storage_options=self.options)

    def scan(self, filter: tuple[str, str, Any] | None = None) -> pa.Table:
        """Returns the matching rows, ordered by file name, which begins with the sink's transaction id."""
        whole = self.load().to_pyarrow_dataset()
        condition = None
        if filter is not None:
            name, comparison, value = filter
            field, literal = dataset.field(name), pa.scalar(value, whole.schema.field(name).type)
            condition = field.is_null() if comparison == "null" else COMPARISONS[comparison](field, literal)
        files = sorted(whole.get_fragments(), key=lambda file: Path(file.path).name)
        return dataset.FileSystemDataset(files, whole.schema, whole.format, whole.filesystem).to_table(filter=condition)

    def append(self, rows: list[dict[str, Any]]) -> None:
        table = self.load()
        write_deltalake(
            table,
            pa.Table.from_pylist(rows, pa.schema(table.schema().to_arrow())),
            mode="append",
            commit_properties=CommitProperties(max_commit_retries=1000),
            post_commithook_properties=PostCommitHookProperties(cleanup_expired_logs=False),
        )

    def append_file(self, path: str) -> None:
        self.append(parquet.read_table(path).to_pylist())

    def compact(self) -> None:
        self.load().optimize.compact()

    def checkpoint(self) -> None:
        self.load().create_checkpoint()

    def maintain(self) -> None:
        """Compacts the table, and deletes all unreferenced files and old log entries. No commit may be in flight."""
        self.load().optimize.compact()
        self.load().vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False, full=True)
        self.set_property("delta.deletedFileRetentionDuration", "interval 0 seconds")
        self.set_property("delta.logRetentionDuration", "interval 0 seconds")
        self.load().create_checkpoint()
        self.load().cleanup_metadata()

    def set_property(self, key: str, value: str) -> None:
        self.load().alter.set_table_properties({key: value})

    def add_constraint(self, name: str, condition: str) -> None:
        self.load().alter.add_constraint({name: condition})

    def version(self) -> int:
        return int(self.load().version())

    def rollback(self, version: int) -> None:
        self.load().restore(version)

    def add_column(self, name: str, required: bool) -> None:
        if required:
            rows = self.scan()
            zeros = pa.array([0] * len(rows), pa.int64())
            self._replace(rows.append_column(pa.field(name, pa.int64(), nullable=False), zeros))
        else:
            self.load().alter.add_columns(Field(name, PrimitiveType("long")))

    def drop_column(self, name: str) -> None:
        self._replace(self.scan().drop_columns(name))

    def retype(self, name: str) -> None:
        rows = self.scan()
        self._replace(rows.drop_columns(name).append_column(name, pa.nulls(len(rows), pa.int64())))

    def repartition(self, column: str) -> None:
        self._replace(self.scan(), [column])

    def save_history(self) -> None:
        self.saved = self.version()

    def lose_history(self) -> None:
        """Restores a local table's log to the time of `save_history`."""
        for file in Path(self.uri, "_delta_log").glob("0*"):
            if int(file.name[:20]) > self.saved:
                file.unlink()

    def drop(self) -> None:
        shutil.rmtree(self.uri)

    def files(self) -> int:
        return len(self.load().file_uris())

    def _replace(self, rows: pa.Table, partition_by: list[str] | None = None) -> None:
        write_deltalake(self.load(), rows, mode="overwrite", schema_mode="overwrite", partition_by=partition_by)
