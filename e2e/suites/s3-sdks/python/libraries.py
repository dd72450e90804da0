"""Writes an object with one library, and reads it back: libraries.py LIBRARY BUCKET/KEY [SQL]."""

import importlib
import pathlib
import sys

name, path, *statements = sys.argv[1:]
url = f"s3://{path}"
library = importlib.import_module(name)

if name == "pyarrow":
    parquet = importlib.import_module("pyarrow.parquet")
    parquet.write_table(library.table({"n": [7]}), url)
    assert parquet.read_table(url).to_pydict() == {"n": [7]}
elif name == "polars":
    library.DataFrame({"n": [7]}).write_parquet(url)
    assert library.read_parquet(url).item() == 7
elif name == "obstore":
    store = library.store.from_url(url)
    store.put("a", b"7")
    assert store.get("a").bytes() == b"7"
elif name == "s3fs":
    library.S3FileSystem().pipe(path, b"7")
    assert library.S3FileSystem().cat(path) == b"7"
else:
    database = library.connect(config={"autoinstall_known_extensions": False})
    for extension in ["httpfs", "aws"]:
        package = pathlib.Path(importlib.import_module(f"duckdb_extension_{extension}").__path__[0])
        database.load_extension(str(next(package.glob("extensions/*/*"))))
    for statement in [*statements, f"COPY (SELECT 7) TO '{url}' (FORMAT parquet)"]:
        database.execute(statement)
    assert database.execute(f"FROM read_parquet('{url}')").fetchall() == [(7,)]
