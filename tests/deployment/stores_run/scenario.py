"""What a cluster goes through with each store."""

import datetime
import re
import secrets
import time

from writers import Writers

from .servers import BUCKET
from .tools import PATIENCE, expect, request, until

PLACE = f"s3://{BUCKET}/tidemark"
KEY = ["--backup-key", "backup.key"]
# A stop must not need SIGKILL under the systemd units, whose TimeoutStopSec this is.
STOP_SECONDS_MAX = 30


def random_megabytes(count):
    rows = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
    return f"CREATE TABLE IF NOT EXISTS large AS {rows} SELECT randomblob(1000000) AS content FROM n"


class Scenario:
    """Each step returns one line about what it has shown, or nothing if it does not apply to the store."""

    def __init__(self, program, store, port):
        self.program, self.store, self.sandbox = program, store, store.sandbox
        self.ports = [port, port + 1, port + 2]
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        self.voters = {}
        self.writers = Writers(self.urls, "shop")
        (self.sandbox.folder / "backup.key").write_text(secrets.token_hex(32))
        (self.sandbox.folder / "backup.key").chmod(0o600)

    def steps(self):
        return [
            self.start_store,
            self.refuse_store_without_conditions,
            self.back_up,
            self.erase,
            self.recover_after_clean_stop,
            self.refill_emptied_bucket,
            self.recover_after_kill,
            self.stop_while_store_hangs,
            self.store.verify,
        ]

    def start_store(self):
        return f"{self.store.start()} has an empty bucket"

    def refuse_store_without_conditions(self):
        if not self.store.ignores_conditions:
            return None
        said = self.command("primary", "--data", "refused", "--listen", f"127.0.0.1:{self.ports[0]}", "--backup", PLACE, succeeds=False)
        expect("AWS_CONDITIONAL_PUT=disabled" in said, f"the refusal does not name the setting: {said}")
        self.store.variables["AWS_CONDITIONAL_PUT"] = "disabled"
        return "the store ignores If-None-Match, so a voter refuses it until AWS_CONDITIONAL_PUT=disabled"

    def back_up(self):
        members = ",".join(f"{number}={url}" for number, url in enumerate(self.urls, 1))
        cell = ["--voter", members, "--cluster-secret", secrets.token_hex(32), "--stop-deadline", "40s"]
        for number, port in enumerate(self.ports, 1):
            self.start_voter(f"voter-{number}", port, "--node-id", number, *cell)
        self.wait_until_ready()
        for database in ["shop", "tenant"]:
            self.command("db", "create", database, "--url", self.urls[0])
        # These are larger than one object, and than a piece of a batch.
        self.writers.query(random_megabytes(9))
        Writers(self.urls, "tenant").query(random_megabytes(2))
        self.writers.start(PATIENCE)
        self.writers.wait_for_more(5, PATIENCE)
        self.wait_for_upload()
        names = self.store.names()
        complete = [name for name in names if "/complete." in name]
        expect(len(complete) == len(self.voters), f"the complete backups are {complete}")
        return f"three voters under load have uploaded {len(names)} encrypted objects"

    def erase(self):
        self.command("recover", PLACE, *KEY, "--database", "tenant", "--data", "before-erasure")
        before = self.store.names()
        said = self.command("db", "erase", "tenant", "--yes", "--wait", f"{PATIENCE - 10}s", "--url", ",".join(self.urls))
        uuid = re.search(r"erased tenant \((.*?)\)", said)[1]
        own = {name for name in before if uuid in name}
        batches = {name for name in before if "/log/" in name}
        expect(own and batches, f"the erasure had no object of {uuid} or no batch to remove: {sorted(before)}")
        left = [name for name in self.store.names() if uuid in name or name in batches]
        expect(not left, f"the store still has {left}")
        return f"an erasure has removed the {len(own)} objects of a database, and the {len(batches)} earlier batches"

    def recover_after_clean_stop(self):
        self.writers.wait_for_more(5, PATIENCE)
        self.writers.stop()
        stopped = time.time()
        self.stop_voters()
        report = self.recover("after-stop")
        expect("tenant" not in report, f"the erased database is back: {report}")
        dated = datetime.datetime.fromisoformat(re.search(r"databases went at (\S+)", report)[1]).timestamp()
        expect(dated > stopped - 1, f"the backup is dated {stopped - dated:.0f} s before the stop")
        return f"after a clean stop, the store alone gives back every write: {self.check()}"

    def refill_emptied_bucket(self):
        """The next step recovers from what the voter uploads here."""
        self.wait_for_upload()
        names = self.store.names()
        for name in names:
            until("an object is removed", lambda name=name: self.store.request("DELETE", {}, name) is not None)
        until("the voter warns", lambda: "may have been emptied" in self.sandbox.log("after-stop"))
        until("the backup is complete again", lambda: any("/complete." in name for name in self.store.names()))
        return f"a voter has noticed that all {len(names)} objects were removed, and has made its backup again"

    def recover_after_kill(self):
        self.writers.start(PATIENCE)
        self.writers.wait_for_more(5, PATIENCE)
        promised = len(self.writers.acknowledged)
        self.wait_for_upload()
        self.writers.wait_for_more(5, PATIENCE)
        for voter in self.voters.values():
            voter.kill()
            voter.wait(PATIENCE)
        self.voters.clear()
        self.writers.stop()
        del self.writers.acknowledged[promised:]
        self.recover("after-kill")
        self.check()
        return f"after a kill under load, the store alone gives back all {promised} writes that the metric had called copied"

    def stop_while_store_hangs(self):
        self.wait_for_upload()
        self.store.freeze()
        self.writers.query("CREATE TABLE IF NOT EXISTS late (n)")
        began = time.monotonic()
        self.stop_voters()
        took = time.monotonic() - began
        expect(took < STOP_SECONDS_MAX, f"the stop took {took:.0f} s")
        expect("before its last upload has ended" in self.sandbox.log("after-kill"), "the voter did not warn that its backup is behind")
        return f"while the store hangs, a voter warns and stops in {took:.1f} s"

    def command(self, *words, succeeds=True):
        return self.sandbox.run([self.program, *words], self.store.variables, succeeds)

    def start_voter(self, name, port, *flags):
        command = [self.program, "primary", "--data", name, "--listen", f"127.0.0.1:{port}", "--backup", PLACE, *KEY, *flags]
        self.voters[port] = self.sandbox.start(name, command, self.store.variables)

    def stop_voters(self):
        for voter in self.voters.values():
            voter.terminate()
        statuses = [voter.wait(PATIENCE) for voter in self.voters.values()]
        expect(not any(statuses), f"the voters ended with {statuses}")
        self.voters.clear()

    def wait_until_ready(self):
        until("the voters are ready", lambda: all(request(port, "GET", "/ready") is not None for port in self.voters))

    def wait_for_upload(self):
        """Waits until each voter's backup has all writes that are acknowledged by now."""
        now = time.time()

        def copied(port):
            return float(re.search(r"\ntidemark_history_copied_timestamp_seconds (\S+)", request(port, "GET", "/metrics"))[1])

        until("the backups are current", lambda: all(copied(port) > now for port in self.voters))

    def recover(self, name):
        """Makes a cell of one voter from the store, and starts it with a backup there. Returns the report."""
        report = self.command("recover", PLACE, *KEY, "--data", name)
        self.start_voter(name, self.ports[0])
        self.wait_until_ready()
        self.writers.urls = self.urls[:1]
        return report

    def check(self):
        rows = self.writers.query("SELECT sum(length(content)) AS bytes FROM large", deadline=PATIENCE)
        expect(rows == [{"bytes": 9_000_000}], f"the large table has {rows}")
        return self.writers.check(deadline=PATIENCE)
