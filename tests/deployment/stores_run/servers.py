"""Real S3 servers on loopback, each with one bucket, and a client that looks into it."""

import hashlib
import hmac
import re
import secrets
import signal
import time
import urllib.parse
from xml.etree import ElementTree

from .tools import request, until

BUCKET = "backups"


class Store:
    """A store that may use ten ports, from `port` on. S3 is served at the first."""

    region = "us-east-1"
    ignores_conditions = False

    def __init__(self, sandbox, port):
        self.sandbox, self.port = sandbox, port
        # Garage accepts only keys of this form.
        self.key, self.secret = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        self.variables = {
            "AWS_ACCESS_KEY_ID": self.key,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            "AWS_REGION": self.region,
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        }

    def start(self):
        """Returns the server's version once the bucket exists."""
        raise NotImplementedError

    def freeze(self):
        """Leaves all further requests unanswered."""
        self.process.send_signal(signal.SIGSTOP)

    def verify(self):
        """Fails if the store has seen a request that it must not get. Returns what is worth reporting, if anything."""

    def make_bucket(self):
        until("the bucket is made", lambda: self.request("PUT", {}) is not None)

    def names(self):
        """Lists the bucket."""
        names, query = set(), {"list-type": "2"}
        while True:
            page = ElementTree.fromstring(self.request("GET", query))
            names.update(key.text for key in page.iterfind("{*}Contents/{*}Key"))
            if page.findtext("{*}IsTruncated") != "true":
                return names
            query["continuation-token"] = page.findtext("{*}NextContinuationToken")

    def request(self, method, query, name=None):
        """Sends a request without a body to the bucket or to one of its objects, with AWS's Signature Version 4."""
        path = f"/{BUCKET}/{urllib.parse.quote(name)}" if name else f"/{BUCKET}"
        query = urllib.parse.urlencode(sorted(query.items()), quote_via=urllib.parse.quote)
        now, no_body = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256().hexdigest()
        headers = {"host": f"127.0.0.1:{self.port}", "x-amz-content-sha256": no_body, "x-amz-date": now}
        signed, scope = ";".join(headers), f"{now[:8]}/{self.region}/s3/aws4_request"
        lines = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", signed, no_body]
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={self.key}/{scope}, SignedHeaders={signed}, Signature={signature.hex()}"
        return request(self.port, method, f"{path}?{query}".rstrip("?"), headers)


class SeaweedFS(Store):
    def start(self):
        command = ["weed", "server", "-s3", "-dir=.", "-ip=127.0.0.1", "-s3.port.iceberg=0", "-master.telemetry=false"]
        command += ["-master.volumeSizeLimitMB=64", "-volume.max=32", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        for port, part in enumerate(["s3", "master", "volume", "filer"], self.port):
            command += [f"-{part}.port={port}", f"-{part}.port.grpc={port + 4}"]
        self.process = self.sandbox.start("store", command, self.variables)
        self.make_bucket()
        return re.search(r"\d+\.\d+", self.sandbox.run(["weed", "version"]))[0]


class MinIO(Store):
    def start(self):
        variables = {"MINIO_ROOT_USER": self.key, "MINIO_ROOT_PASSWORD": self.secret, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        self.process = self.sandbox.start("store", ["minio", "server", "objects", "--address", f"127.0.0.1:{self.port}"], variables)
        self.make_bucket()
        return self.sandbox.run(["minio", "--version"]).split()[2]


class Garage(Store):
    ignores_conditions = True

    def start(self):
        settings = f"""
            metadata_dir = "metadata"
            data_dir = "objects"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "127.0.0.1:{self.port + 1}"
            rpc_public_addr = "127.0.0.1:{self.port + 1}"
            rpc_secret = "{secrets.token_hex(32)}"
            [s3_api]
            s3_region = "{self.region}"
            api_bind_addr = "127.0.0.1:{self.port}"
        """
        (self.sandbox.folder / "garage.toml").write_text(settings)
        self.process = self.sandbox.start("store", ["garage", "-c", "garage.toml", "server"])
        until("Garage answers", lambda: self.command("status"))
        node = re.search("([0-9a-f]{64})@", self.command("node", "id", "--quiet"))[1]
        self.command("layout", "assign", "--zone", "here", "--capacity", "1G", node)
        self.command("layout", "apply", "--version", "1")
        self.command("key", "import", "--yes", self.key, self.secret)
        self.command("bucket", "create", BUCKET)
        self.command("bucket", "allow", "--read", "--write", BUCKET, "--key", self.key)
        return self.command("--version").split()[1]

    def command(self, *words):
        return self.sandbox.run(["garage", "-c", "garage.toml", *words])
