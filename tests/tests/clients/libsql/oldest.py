"""PyPI's libsql-client, which speaks version 1 over HTTP, and 2 over a WebSocket.

The arguments are base URLs of nodes, DATABASE names a database.
"""

import asyncio
import os
import sys

import libsql_client


async def refused(call, code, words):
    try:
        await call
    except libsql_client.LibsqlError as error:
        assert error.code == code and words in str(error), (error.code, error)
        return
    raise AssertionError(f"'{words}' should have been said")


async def every_call(client, table):
    await client.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name TEXT UNIQUE, photo BLOB)")
    made = await client.execute(f"INSERT INTO {table} VALUES (?, ?, ?)", [7, "näme", b"\xde\xad"])
    assert (made.rows_affected, made.last_insert_rowid) == (1, 7), made
    read = await client.execute(f"SELECT * FROM {table}")
    assert read.columns == ("id", "name", "photo"), read.columns
    assert tuple(read.rows[0]) == (7, "näme", b"\xde\xad"), read.rows
    results = await client.batch(
        [(f"INSERT INTO {table} (name) VALUES (:name)", {"name": "second"}), f"SELECT count(*) FROM {table}"]
    )
    assert results[1].rows[0][0] == 2, results
    await refused(
        client.batch([f"DELETE FROM {table}", f"INSERT INTO {table} (id, name) VALUES (1, 'a'), (2, 'a')"]),
        "SQLITE_CONSTRAINT",
        "UNIQUE constraint failed",
    )
    await refused(client.execute("SELECT * FROM nowhere"), "SQLITE_UNKNOWN", "no such table: nowhere")
    left = await client.execute(f"SELECT count(*) FROM {table}")
    assert left.rows[0][0] == 2, left.rows


async def main():
    for at, node in enumerate(sys.argv[1:]):
        for scheme in ["http", "ws"]:
            url = f"{node.replace('http', scheme)}/db/{os.environ['DATABASE']}/"
            async with libsql_client.create_client(url, auth_token="any") as client:
                await every_call(client, f"o{scheme}{at}")


asyncio.run(main())
print("every call was made")
