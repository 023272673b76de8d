"""Validates the scenario files with a standard JSON Schema validator."""

import json
import subprocess
import tomllib
from pathlib import Path

import jsonschema
import pytest

from rowlock import find_binary

CORPUS = Path(__file__).parents[3] / "scenarios"
MINIMAL = 'title = "t"\ndatabases = ["postgres"]\n'


@pytest.fixture(scope="module")
def validator():
    schema = json.loads(subprocess.check_output([find_binary(), "schema"]))
    jsonschema.Draft7Validator.check_schema(schema)
    return jsonschema.Draft7Validator(schema)


def errors(validator, text):
    return [f"{e.json_path}: {e.message}" for e in validator.iter_errors(tomllib.loads(text))]


def test_every_scenario_of_the_corpus_is_valid(validator):
    files = [file for file in CORPUS.rglob("*.toml") if file.name != "Cargo.toml"]
    assert len(files) > 200
    found = {str(file): errors(validator, file.read_text(encoding="utf-8")) for file in files}
    assert {file: messages for file, messages in found.items() if messages} == {}


@pytest.mark.parametrize(
    "mistake",
    [
        'setup_fiel = "schema.sql"',
        'isolation = ["read comitted"]',
        "bounds = { crashes = -1 }",
        'expect = { postgres = "hold" }',
        "process = [{ count = 2 }]",
        'variant = [{ name = "v", step = [{ name = "s", remove = false }] }]',
    ],
)
def test_a_mistake_is_rejected(validator, mistake):
    assert errors(validator, MINIMAL) == []
    assert len(errors(validator, MINIMAL + mistake)) == 1
