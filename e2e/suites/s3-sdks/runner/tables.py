"""Parquet files with three columns of random longs, which IcebergClient.java has the schema of."""

import io
import random

import pyarrow  # type: ignore[import-not-found]
from pyarrow import parquet

COLUMNS = "abc"


class Table:
    def __init__(self, key: str, rows: int, row_groups: int) -> None:
        generator = random.Random(key)
        # The sums of 43-bit values fit in a long.
        values = {name: [generator.getrandbits(43) for _ in range(rows)] for name in COLUMNS}
        fields = [
            pyarrow.field(name, pyarrow.int64(), metadata={"PARQUET:field_id": str(number)})
            for number, name in enumerate(COLUMNS, 1)
        ]
        file = io.BytesIO()
        table = pyarrow.table(values, pyarrow.schema(fields))
        parquet.write_table(table, file, row_group_size=rows // row_groups, use_dictionary=False, compression="none")
        self.key = key
        self.content = file.getvalue()
        self.sums = {name: sum(values[name]) for name in COLUMNS}

    def column_bytes(self, columns: str) -> int:
        return len(self.content) * len(columns) // len(COLUMNS)
