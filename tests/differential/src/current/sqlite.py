"""Runs each line of input, a JSON list of statements, on a new database, and prints a JSON list of the answers.

An answer is a text in the notation of the scripts in `answers/`.
"""

import json
import sys

import apsw


def encode(value: None | int | float | str | bytes) -> str:
    if isinstance(value, bytes):
        return json.dumps({"blob": value.hex()})
    if isinstance(value, float):
        return repr(value).replace("inf", "1e999")
    return json.dumps(value)


def answer(connection: apsw.Connection, sql: str) -> str:
    try:
        rows = [f"[{','.join(map(encode, row))}]" for row in connection.execute(sql)]
    except (apsw.Error, UnicodeDecodeError) as error:
        return f"error: {error}"
    return f"[{','.join(rows)}]"


for line in sys.stdin.buffer:
    database = apsw.Connection(":memory:")
    database.execute("PRAGMA foreign_keys = ON")
    print(json.dumps([answer(database, sql) for sql in json.loads(line)]), flush=True)
    database.close()
