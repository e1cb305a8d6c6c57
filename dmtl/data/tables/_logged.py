"""Tables of Delta Lake, Iceberg and Hudi. Only their log says which of the files in their folder are current."""

from __future__ import annotations

from glob import glob
from importlib import import_module
from pathlib import Path
from typing import Any

from dmtl._inputs.text import name_order
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.tables.frames import frame_table
from dmtl.data.tables.table import Reading, Table, unreadable

__all__ = ["find_log", "read_logged"]


def find_log(folder: Path) -> str:
    """Return the format of a table with a log; empty for any other folder."""
    return next((name for name, (pattern, _, _) in _FORMATS.items() if glob(pattern, root_dir=folder)), "")


def read_logged(folder: Path, how: Reading) -> list[Table]:
    """Read the current rows of a table, in an order that is the same for every process."""
    name = find_log(folder)
    _, package, read_rows = _FORMATS[name]
    arrow = optional_module("file", "pyarrow", "pyarrow")
    try:
        return [frame_table(str(folder), read_rows(arrow, folder.resolve()), how)]
    except ImportError as error:
        raise ConfigError(f"{str(folder)!r} is a table of {name}, which needs: pip install {package}") from error
    except Exception as error:
        raise unreadable(f"the {name} table {str(folder)!r}", error, "Export its rows as Parquet.") from error


def _read_delta(arrow: Any, folder: Path) -> Any:
    systems = import_module("pyarrow.fs")
    files = systems.SubTreeFileSystem(str(folder), systems.LocalFileSystem())
    dataset = import_module("deltalake").DeltaTable(folder).to_pyarrow_dataset(filesystem=files)
    parts = sorted(dataset.get_fragments(), key=lambda part: name_order(part.path))
    return arrow.concat_tables([dataset.schema.empty_table(), *(part.to_table(dataset.schema) for part in parts)])


def _read_iceberg(arrow: Any, folder: Path) -> Any:
    # StaticTable would import any class that the properties of the table name for opening its files.
    files = import_module("pyiceberg.io.pyarrow").PyArrowFileIO()
    newest = max(folder.glob("metadata/[!.]*.metadata.json"), key=lambda path: name_order(path.name))
    metadata = import_module("pyiceberg.serializers").FromInputFile.table_metadata(files.new_input(str(newest)))
    if Path(metadata.location.removeprefix("file:")).resolve() != folder:
        raise ValueError(f"its log describes the files in {metadata.location}")
    return import_module("pyiceberg.table").DataScan(metadata, files).to_arrow()


def _read_hudi(arrow: Any, folder: Path) -> Any:
    rows = arrow.Table.from_batches(import_module("hudi").HudiTable(str(folder)).read())
    rows = rows.sort_by([("_hoodie_partition_path", "ascending"), ("_hoodie_record_key", "ascending")])
    return rows.select([name for name in rows.column_names if not name.startswith("_hoodie_")])


_FORMATS = {
    "Delta Lake": ("_delta_log", "deltalake", _read_delta),
    "Iceberg": ("metadata/*.metadata.json", "pyiceberg", _read_iceberg),
    "Hudi": (".hoodie", "hudi", _read_hudi),
}
"""For each format, the pattern of its log, its package and its reader."""
