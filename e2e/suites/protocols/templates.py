"""Checks that the parsers of Python, Go and Java read the output of template filters unchanged.

templates.py configure DIRECTORY           writes the values, and prints the sidecar's configuration
templates.py check DIRECTORY GO_PARSERS    reads the rendered files
"""

import base64
import json
import random
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from urllib.parse import parse_qs, unquote, unquote_plus
from xml.etree import ElementTree

import yaml

RANDOM = random.Random(1)
LOOKALIKES = (
    "y N yes No ON off true null ~ = .inf .NaN 12:30 1:2:3.5 0777 089 0o7 0x_f 0b1 1_000 1,000 1e3 1. .5 +1 1.2.3 "
    "2024-01-01 2024-1-1t1:2:3Z --- ... - ? :a a: #a &a *a !a %a @a `a | > [a] {a} ]]> &#10; %2F a+b/c \\u0041 a\\"
)
ALPHABETS = ["019_.:+-exob", "a \n\r\t:#-'\"\\<&", "aé\0\x1b\x7f\x85\x9f\xa0\u2028\u2029\ufeff\uffff"]
STRINGS = [
    "\U0001f600",
    *LOOKALIKES.split(),
    *["", "2001-12-14 21:59:43.10 -5", "word " * 60 + "end", " a\n b\n", "a\n\n", "a\r\nb"],
    *("".join(RANDOM.choices(alphabet, k=RANDOM.randint(1, 6))) for alphabet in ALPHABETS for _ in range(200)),
]
XML_STRINGS = [text for text in STRINGS if not re.search("[\0\x1b\uffff]", text)]
NUMBERS = [0, -1, 2**53, 1.0, 1e21, -1e-7, 1.5e300, 5e-324, *(RANDOM.random() * 1000 for _ in range(50))]
SCALARS = [*STRINGS, *NUMBERS, True, False]
NESTED = [None, [], {}, [[1, [2]], {"a": {"b": [{"c": 1, "d": []}]}, "<<": {"e": 1}}]]
# The last value ends with a line break, and the files do not.
VALUES = [*SCALARS, *NESTED, *({text: text} for text in STRINGS), "last\n"]
LONG_KEY = {"k" * 2000: {"a": [1]}}

YAML_TEMPLATES = {
    "tojson": "{{ {'values': v.values} | tojson }}",
    "pretty": "{{ {'values': v.values} | tojson(indent=2) }}",
    "unfiltered": "values: {{ v.values }}",
    "autoescaped": "{% autoescape 'json' %}values: {{ v.values }}{% endautoescape %}",
    "to_yaml": "{{ {'values': v.values} | to_yaml }}",
    "indented": "values:\n{% for a in v.values %}  - {{ a | to_yaml | indent(4) }} # comment\n\n{% endfor %}",
    "reparsed": "values: {{ v.strings | to_yaml | from_yaml + v.values[v.strings | length:] }}",
}
TEMPLATES = YAML_TEMPLATES | {
    "strings.xml": "<all>{% for a in v.xml %}<item value='{{ a | escape }}' url='{{ a | urlencode }}' "
    "path='{{ a | urlencode_path }}' base64='{{ a | b64encode }}' json=\"{{ a | tojson | escape }}\" "
    "trimmed='{{ a | escape | trim('\\r\\n') }}'>{% autoescape true %}{{ a }}{% endautoescape %}</item>"
    "{% endfor %}</all>",
    "toml": "values = {{ v.scalars | tojson }}",
    "long_key": "{{ v.long_key | to_yaml }}",
    "query": "{{ {'a b': true, 'c': ['/', none], 'd': none} | urlencode }}",
}


def configure(directory: Path) -> None:
    source = directory / "source"
    content = {"values": VALUES, "strings": STRINGS, "scalars": SCALARS, "xml": XML_STRINGS, "long_key": LONG_KEY}
    source.write_text(json.dumps(content))
    values = [{"name": "source", "file": str(source)}]
    items = [
        {"path": name, "template": {"text": "{% set v = source | from_json %}" + text, "values": values}}
        for name, text in TEMPLATES.items()
    ]
    print(json.dumps({"files": {"directory": str(directory), "items": items}}))


def assert_same(description: str, actual: list, expected: list) -> None:
    differences = [pair for pair in zip(actual, expected, strict=True) if pair[0] != pair[1]]
    assert not differences, f"{description}: {differences[:10]}"


def check_python(directory: Path) -> None:
    def read(name: str) -> str:
        return (directory / name).read_bytes().decode()

    assert_same("JSON", json.loads(read("tojson"))["values"], VALUES)
    assert_same("TOML", tomllib.loads(read("toml"))["values"], SCALARS)
    for loader in (yaml.SafeLoader, yaml.CSafeLoader):
        for name in YAML_TEMPLATES:
            assert_same(f"{name} in {loader}", yaml.load(read(name), loader)["values"], VALUES)
        assert yaml.load(read("long_key"), loader) == LONG_KEY
    assert parse_qs(read("query")) == {"a b": ["true"], "c": ['["/", null]']}, read("query")
    items = ElementTree.fromstring(read("strings.xml"))
    assert_same("XML text", [item.text or "" for item in items], XML_STRINGS)
    decoders = {"value": str, "url": unquote_plus, "path": unquote, "json": json.loads}
    for name, decode in (decoders | {"base64": lambda text: base64.b64decode(text).decode()}).items():
        assert_same(name, [decode(item.attrib[name]) for item in items], XML_STRINGS)
    assert_same("trimmed", [item.get("trimmed") for item in items], [text.strip("\r\n") for text in XML_STRINGS])


def check(directory: Path, go_parsers: str) -> None:
    check_python(directory)
    java_source = Path(__file__).parent / "format_parsers/FormatParsers.java"
    for command in ([go_parsers], ["java", "-cp", "/usr/share/java/snakeyaml.jar", java_source]):
        results = json.loads(subprocess.check_output([*command, directory, *YAML_TEMPLATES], timeout=300))
        assert_same(f"strings in {command[0]}", results["strings"], [[text] * 5 for text in XML_STRINGS])
        assert len(results["documents"]) >= len(YAML_TEMPLATES)
        for index, document in enumerate(results["documents"]):
            assert_same(f"document {index} in {command[0]}", document["values"], VALUES)


if __name__ == "__main__":
    {"configure": configure, "check": check}[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:])
