"""Checks that `kubectl explain` describes every field that the guides use. Run hack/check-schemas."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

FieldPath = tuple[str, ...]

ROOT = Path(__file__).resolve().parents[2]
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/start/*.md")), *sorted(ROOT.glob("docs/guides/*.md"))]
# An example that is not a whole policy shows a part of one of these objects.
PARENTS = [(), ("spec",), ("spec", "http"), ("spec", "http", "sites"), ("spec", "s3"), ("spec", "tcp")]
REMEDY = "Remove its object from UNDESCRIBED_PATHS in crds/src/generate/descriptions.rs, and run `make generate`."


def main() -> None:
    mentions = {mention: page for page in PAGES for mention in find_mentions(page.read_text())}
    for name in ("sidecarpolicies", "clustersidecarpolicies"):
        crd = yaml.load((ROOT / f"crds/{name}.yaml").read_text(), yaml.CSafeLoader)
        descriptions = dict(list_fields(crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]))
        used = {field: page for mention, page in mentions.items() for field in resolve(mention, descriptions)}
        if not used:
            sys.exit(f"found no field of {name} in the guides")
        faults = [
            f"{page.relative_to(ROOT)}: `kubectl explain {name}.{'.'.join(field)}` has no description"
            for field, page in used.items()
            if not descriptions[field]
        ]
        if faults:
            sys.exit("\n".join([*faults, REMEDY]))
        described = sum(map(bool, descriptions.values()))
        print(f"{name}: {described} of {len(descriptions)} fields are described, including the guides' {len(used)}")


def find_mentions(text: str) -> Iterator[FieldPath]:
    """Yields the paths in YAML examples, and in code spans such as `health.path` and `retries: {attempts: 2}`."""
    for block in re.findall(r"(?ms)^ *```yaml\n(.*?)^ *```", text):
        yield from list_keys(list(yaml.safe_load_all(block)))
    for name, value in re.findall(r"`([a-z][\w.\[\]]*)(?:: ([^`]*))?`", text):
        path = tuple(name.replace("[]", "").split("."))
        yield path
        try:
            yield from list_keys(yaml.safe_load(value), path)
        except yaml.YAMLError:
            # Code spans also quote headers and messages.
            continue


def list_keys(value: Any, path: FieldPath = ()) -> Iterator[FieldPath]:
    if isinstance(value, list):
        for item in value:
            yield from list_keys(item, path)
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield (*path, key)
            yield from list_keys(inner, (*path, key))


def list_fields(schema: dict[str, Any], path: FieldPath = ()) -> Iterator[tuple[FieldPath, str]]:
    for name, field in schema.get("items", schema).get("properties", {}).items():
        yield (*path, name), field.get("description", "")
        yield from list_fields(field, (*path, name))


def resolve(mention: FieldPath, descriptions: dict[FieldPath, str]) -> list[FieldPath]:
    """Returns the fields that a mention stands for. If its parent is unknown, one described candidate suffices."""
    if fields := [parent + mention for parent in PARENTS if parent + mention in descriptions]:
        return fields
    candidates = [field for field in descriptions if field[-len(mention) :] == mention]
    return sorted(candidates, key=lambda field: not descriptions[field])[:1]


if __name__ == "__main__":
    main()
