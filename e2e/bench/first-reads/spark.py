"""Runs Spark with two local cores on the Parquet table, through S3A or as an Iceberg table with S3FileIO."""

import dataclasses
import pathlib
import shutil
import subprocess
import sys

import datasets
import servers
from clients import ACCESS_KEY, COLUMNS, REGION, ROOT, SECRET_KEY

# An untimed query on this table loads the classes that the timed one needs.
WARM_UP = "warm_up"
OPENED_PACKAGES = ["java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch"]


def command(endpoint: str, statements: list[str]) -> list[str]:
    catalog = "spark.sql.catalog.iceberg"
    settings = {
        "spark.master": "local[2]",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.ui.enabled": "false",
        "spark.hadoop.fs.s3a.endpoint": endpoint,
        "spark.hadoop.fs.s3a.endpoint.region": REGION,
        "spark.hadoop.fs.s3a.path.style.access": "true",
        catalog: "org.apache.iceberg.spark.SparkCatalog",
        f"{catalog}.type": "hadoop",
        f"{catalog}.warehouse": f"s3a://{ROOT}iceberg",
        f"{catalog}.io-impl": "org.apache.iceberg.aws.s3.S3FileIO",
        f"{catalog}.s3.endpoint": endpoint,
        f"{catalog}.s3.path-style-access": "true",
    }
    java = ["java", "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{servers.tool('spark-jars')}/*"]
    # Iceberg's Arrow needs Netty's use of Unsafe.
    java += ["--sun-misc-unsafe-memory-access=allow", "-Dorg.apache.iceberg.shaded.io.netty.noUnsafe=false"]
    java += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES]
    java += [f"-D{name}={value}" for name, value in settings.items()]
    return [*java, str(servers.HERE / "spark/Query.java"), *statements]


def files(table: str) -> str:
    return f"parquet.`s3a://{ROOT}{table}`"


def query(client: str, endpoint: str) -> list[str]:
    sums = ", ".join(f"bit_xor({name})" for name in COLUMNS)
    sources = [f"iceberg.db.{table}" if client == "spark-iceberg" else files(table) for table in [WARM_UP, "table"]]
    return command(endpoint, [f"SELECT {sums} FROM {source}" for source in sources])


def ensure_tables(root: pathlib.Path, sizes: datasets.Sizes) -> pathlib.Path:
    """Returns a directory with the table, the one for the warm-up, and Iceberg's metadata for the files of both."""
    directory, partial = root / "spark", root / "spark.part"
    if not directory.exists():
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(datasets.ensure(root, "table", sizes), partial, copy_function=hard_link)
        (partial / ROOT / WARM_UP).mkdir()
        datasets.write_table(partial / ROOT / WARM_UP, dataclasses.replace(sizes.scaled(0.01), table_files=1))
        add_iceberg_metadata(partial)
        partial.rename(directory)
    return directory


def hard_link(source: str, target: str) -> None:
    pathlib.Path(target).hardlink_to(source)


def add_iceberg_metadata(directory: pathlib.Path) -> None:
    """Iceberg records absolute paths, so Spark writes to an origin, from which the metadata is then downloaded."""
    import boto3  # type: ignore[import-not-found]

    statements = []
    for table in [WARM_UP, "table"]:
        statements.append(f"CREATE TABLE iceberg.db.{table} USING iceberg AS SELECT * FROM {files(table)} LIMIT 0")
        statements.append(f"CALL iceberg.system.add_files('db.{table}', '{files(table)}')")
    with servers.origin(directory, slowdown=0.01) as origin, servers.scratch() as home:
        endpoint = f"http://{origin.address}"
        java = command(endpoint, [*statements, "SELECT 1"])
        process = subprocess.run(java, env=servers.client_environment(home), cwd=home, capture_output=True, check=False)
        if process.returncode != 0:
            sys.exit(f"Spark did not create the Iceberg tables: {process.stderr.decode()[-4000:]}")
        key = {"aws_access_key_id": ACCESS_KEY, "aws_secret_access_key": SECRET_KEY, "region_name": REGION}
        client = boto3.client("s3", endpoint_url=endpoint, **key)
        for entry in client.list_objects_v2(Bucket=datasets.BUCKET, Prefix=f"{datasets.PREFIX}iceberg/")["Contents"]:
            if not entry["Key"].endswith("/"):
                path = directory / datasets.BUCKET / entry["Key"]
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(client.get_object(Bucket=datasets.BUCKET, Key=entry["Key"])["Body"].read())
