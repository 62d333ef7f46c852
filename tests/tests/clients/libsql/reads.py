"""PyPI's libsql inserts rows at one node, and looks for them at another. Prints the misses of each database.

    python reads.py PRIMARY_URL REPLICA_URL ROUNDS DATABASE...

A database is named after its setting `reads`.
"""

import json
import multiprocessing
import sys
import time
import urllib.request

import libsql

CONCURRENT_USERS = 8
primary, replica, rounds, *databases = sys.argv[1:]


def connect(node, database, **options):
    return libsql.connect(f"{node}/db/{database}/", **options)


def replica_reads_locally(database):
    body = json.dumps({"stmt": {"sql": "SELECT 1 FROM note"}}).encode()
    with urllib.request.urlopen(f"{replica}/db/{database}/v1/execute", body) as response:
        return "WEUR" in response.headers["tidemark-served-by"]


def count_misses(database, keys):
    # The first connection begins a transaction by itself, and the second commits each statement.
    writers = [connect(primary, database), connect(primary, database, isolation_level=None)]
    reader = connect(replica, database)
    misses = 0
    for at, key in enumerate(keys):
        writer = writers[at % 2]
        writer.execute("INSERT INTO note VALUES (?)", (key,))
        writer.commit()
        misses += reader.execute("SELECT id FROM note WHERE id = ?", (key,)).fetchall() != [(key,)]
    return misses


# Fork before the first connection, which starts the threads of the client.
with multiprocessing.get_context("fork").Pool(CONCURRENT_USERS) as users:
    for database in databases:
        connect(primary, database, isolation_level=None).execute("CREATE TABLE note (id INTEGER PRIMARY KEY)")
        # The replica forwards its first reads, and those cannot miss.
        while database != "fresh" and not replica_reads_locally(database):
            time.sleep(0.05)
        count = int(rounds)
        shares = [(database, range(user, count, CONCURRENT_USERS)) for user in range(CONCURRENT_USERS)]
        misses = sum(users.starmap(count_misses, shares))
        # On a busy machine, the write may reach the replica before the read does.
        while database == "session" and misses == 0:
            misses += count_misses(database, [count])
            count += 1
        print(f"{database}: {misses} misses in {count} rounds", flush=True)
