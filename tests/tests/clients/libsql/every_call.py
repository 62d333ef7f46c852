"""Every call of PyPI's libsql, at each node whose base URL is an argument.

DATABASE names a database.
"""

import os
import sys

import libsql

# The client sends what has more than 32 bits as a float.
LARGE = 2**53


def refused(call, words):
    try:
        call()
    except Exception as error:
        assert words in str(error), error
        return
    raise AssertionError(f"'{words}' should have been said")


def every_call(connection, table):
    connection.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price REAL, photo BLOB)")
    made = connection.execute(
        f"INSERT INTO {table} VALUES (?, ?, ?, ?)", (LARGE, "näme", 1.5, b"\xde\xad\xbe\xef")
    )
    assert made.lastrowid == LARGE, made.lastrowid
    connection.executemany(f"INSERT INTO {table} (id, name) VALUES (?, ?)", [(1, "one"), (2, "two")])
    rows = connection.execute(f"SELECT * FROM {table} ORDER BY id").fetchall()
    assert rows == [
        (1, "one", None, None),
        (2, "two", None, None),
        (LARGE, "näme", 1.5, b"\xde\xad\xbe\xef"),
    ], rows
    cursor = connection.execute(f"SELECT id, name FROM {table} WHERE id < ?", (3,))
    assert [column[0] for column in cursor.description] == ["id", "name"], cursor.description
    assert cursor.fetchone() == (1, "one")
    connection.executescript(f"CREATE TABLE {table}_more (a); INSERT INTO {table}_more VALUES (1);")
    assert connection.execute(f"SELECT a FROM {table}_more").fetchone() == (1,)
    refused(lambda: connection.execute(f"INSERT INTO {table} (name) VALUES ('two')"), "UNIQUE constraint failed")
    refused(lambda: connection.execute("SELECT * FROM nowhere").fetchall(), "no such table: nowhere")
    # The same connection goes on.
    assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (3,)


def transactions(connection, table):
    """As the DB-API has it: a transaction begins by itself, and lasts until it is told to end."""
    connection.execute(f"DELETE FROM {table} WHERE id = 1")
    assert connection.in_transaction
    assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (2,)
    connection.rollback()
    assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (3,)
    connection.execute(f"DELETE FROM {table} WHERE id = 1")
    connection.execute(f"DELETE FROM {table} WHERE id = 2")
    connection.commit()
    assert not connection.in_transaction
    assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (1,)


for at, node in enumerate(sys.argv[1:]):
    url = f"{node}/db/{os.environ['DATABASE']}/"
    every_call(libsql.connect(url, auth_token="any", isolation_level=None), f"p{at}")
    transactions(libsql.connect(url, auth_token="any"), f"p{at}")
print("every call was made")
