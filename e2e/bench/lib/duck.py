"""Writes Parquet files with DuckDB, and queries one column of them over S3.

duck.py make FOLDER
duck.py read ADDRESS BUCKET
"""

import pathlib
import sys

import duckdb  # type: ignore[import-not-found]
import duckdb_extension_httpfs  # type: ignore[import-not-found]

FILES = 4
ROWS = 500_000


def make(folder: str) -> None:
    for number in range(FILES):
        duckdb.execute(f"COPY (SELECT random() AS a, random() AS b FROM range({ROWS})) TO '{folder}/{number}.parquet'")


def read(address: str, bucket: str) -> None:
    db = duckdb.connect(config={"autoinstall_known_extensions": False})
    db.load_extension(str(next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.glob("extensions/*/*"))))
    db.execute(
        "CREATE SECRET (TYPE s3, KEY_ID 'reader', SECRET 'reader', REGION 'us-east-1', "
        f"ENDPOINT '{address}', URL_STYLE 'path', USE_SSL false)"
    )
    files = [f"s3://{bucket}/{number}.parquet" for number in range(FILES)]
    assert db.execute(f"SELECT count(*) FROM read_parquet({files}) WHERE b >= 0 * sqrt(b)").fetchall() == [
        (FILES * ROWS,)
    ]


if sys.argv[1] == "make":
    make(*sys.argv[2:])
else:
    read(*sys.argv[2:])
