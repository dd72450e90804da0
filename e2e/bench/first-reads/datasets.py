"""The objects that the clients read. Each dataset is written once, to a directory with the layout BUCKET/KEY."""

import dataclasses
import io
import pathlib
import random
import shutil
import tarfile
from collections.abc import Callable

BUCKET = "lake"
# nginx cannot sign its slices, so the origin lets anyone read below this prefix.
PREFIX = "data/"
KIB = 1 << 10
MIB = 1 << 20


@dataclasses.dataclass(frozen=True)
class Sizes:
    table_files: int
    table_file_bytes: int
    columns: int
    row_groups: int
    images: int
    mean_image_bytes: int
    csv_bytes: int
    shard_bytes: int
    model_bytes: int

    def scaled(self, scale: float) -> Sizes:
        """Scales the size of each file, but not the number of files."""
        names = [field.name for field in dataclasses.fields(self) if field.name.endswith("_bytes")]
        return dataclasses.replace(self, **{name: round(getattr(self, name) * scale) for name in names})


VARIANTS = {
    "tuning": Sizes(12, 16 * MIB, 16, 4, 64, 110 * KIB, 24 * MIB, 160 * MIB, 64 * MIB),
    "held-out": Sizes(14, 11 * MIB, 12, 3, 80, 45 * KIB, 37 * MIB, 135 * MIB, 53 * MIB),
}


def write_table(folder: pathlib.Path, sizes: Sizes) -> None:
    """Writes Parquet files. `id` ascends through the table, so that statistics can rule out files and row groups."""
    import numpy  # type: ignore[import-not-found]
    import pyarrow  # type: ignore[import-not-found]
    from pyarrow import parquet

    generator = numpy.random.default_rng(1)
    first = 0
    for number in range(sizes.table_files):
        # Files differ in size, so a column's offsets in one do not apply to the next.
        rows = int(sizes.table_file_bytes / sizes.columns / 8 * generator.uniform(0.9, 1.1))
        columns = {f"c{column}": generator.integers(1 << 62, size=rows) for column in range(1, sizes.columns)}
        table = pyarrow.table({"id": numpy.arange(first, first + rows), **columns})
        path = folder / f"part-{number:05}.parquet"
        parquet.write_table(table, path, row_group_size=-(-rows // sizes.row_groups), use_dictionary=False)
        first += rows


def write_images(folder: pathlib.Path, sizes: Sizes) -> None:
    generator = random.Random(2)
    for number in range(sizes.images):
        size = int(sizes.mean_image_bytes * generator.uniform(0.5, 1.5))
        (folder / f"{number:05}.jpg").write_bytes(generator.randbytes(size))


def write_csv(folder: pathlib.Path, sizes: Sizes) -> None:
    generator = random.Random(3)
    with (folder / "events.csv").open("wb") as file:
        written = file.write(b"amount,text\n")
        while written < sizes.csv_bytes:
            written += file.write(f"{generator.getrandbits(30)},x{generator.randbytes(100).hex()}\n".encode())


def write_shard(folder: pathlib.Path, sizes: Sizes) -> None:
    generator = random.Random(4)
    with tarfile.open(folder / "shard.tar", "w") as archive:
        while archive.offset < sizes.shard_bytes:
            member = tarfile.TarInfo(f"{archive.offset}.jpg")
            member.size = generator.randrange(100 * KIB, 400 * KIB)
            archive.addfile(member, io.BytesIO(generator.randbytes(member.size)))


def write_model(folder: pathlib.Path, sizes: Sizes) -> None:
    generator = random.Random(5)
    with (folder / "model.bin").open("wb") as file:
        for offset in range(0, sizes.model_bytes, MIB):
            file.write(generator.randbytes(min(MIB, sizes.model_bytes - offset)))


WRITERS: dict[str, Callable[[pathlib.Path, Sizes], None]] = {
    "table": write_table,
    "images": write_images,
    "csv": write_csv,
    "shard": write_shard,
    "model": write_model,
}


def ensure(root: pathlib.Path, name: str, sizes: Sizes) -> pathlib.Path:
    """Returns the dataset's directory below the root, and writes it if necessary."""
    directory = root / name
    if not directory.exists():
        partial = root / f"{name}.part"
        shutil.rmtree(partial, ignore_errors=True)
        folder = partial / BUCKET / PREFIX / name
        folder.mkdir(parents=True)
        WRITERS[name](folder, sizes)
        partial.rename(directory)
    return directory
