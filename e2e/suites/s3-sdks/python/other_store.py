"""Writes an object to the store that the options name: other_store.py LIBRARY BUCKET/KEY OPTION=URL KEY SECRET."""

import importlib
import sys

name, path, endpoint, key, secret = sys.argv[1:]
option, _, url = endpoint.partition("=")
options = {option: url, "aws_access_key_id": key, "aws_secret_access_key": secret, "aws_region": "us-east-1"}
library = importlib.import_module(name)

if name == "polars":
    library.DataFrame({"n": [7]}).write_parquet(f"s3://{path}", storage_options=options)
else:
    # `from_url` rejects the option aws_endpoint_url_s3.
    bucket, _, prefix = path.partition("/")
    library.store.S3Store(bucket, prefix=prefix, config=options).put("a", b"7")
