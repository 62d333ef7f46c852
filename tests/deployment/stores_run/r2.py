"""A stand-in for Cloudflare's R2, with the limits and errors that its documentation lists. It checks no signature.

The sources are the pages `platform/limits`, `api/error-codes` and `api/s3/api` of https://developers.cloudflare.com/r2/.
Where they leave a doubt, the stand-in is the stricter store:

- A failed condition and a removal count as writes to a key.
- Listings have short pages, and an empty page before each of them.
- Multipart uploads, whose parts R2 wants equal and of at least 5 MiB, fail the run. The backup needs none.
"""

import collections
import email.utils
import hashlib
import http.server
import itertools
import re
import threading
import time
import urllib.parse
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from .servers import BUCKET, Store
from .tools import PATIENCE, expect

KEY_BYTES_MAX = 1024
METADATA_BYTES_MAX = 8192
UPLOAD_BYTES_MAX = (5 << 30) - (5 << 20)
KEYS_PER_REMOVAL_MAX = 1000
SECONDS_BETWEEN_WRITES = 1
KEYS_PER_PAGE = 7
UNIMPLEMENTED_HEADERS = re.compile("x-amz-(acl|grant-|tagging|object-lock-|mfa|request-payer|expected-bucket-owner|bypass-governance)")
# Every so many uploads get the next of these errors, each of which R2 tells its clients to retry.
UPLOADS_PER_ERROR = 9
TRANSIENT_ERRORS = [(500, "InternalError"), (503, "ServiceUnavailable"), (400, "ClientDisconnect")]

Object = collections.namedtuple("Object", "content written")


class Refusal(Exception):
    """An error answer, with its status and its code."""


class Breach(Refusal):
    """A request that R2 would never accept."""


class R2(Store):
    region = "auto"

    def start(self):
        self.lock, self.is_frozen = threading.Lock(), False
        self.refusals, self.breaches = collections.Counter(), []
        self._objects, self._last_write = {}, {}
        self._errors = itertools.cycle(step for error in TRANSIENT_ERRORS for step in [*[None] * (UPLOADS_PER_ERROR - 1), error])
        server = Server(("127.0.0.1", self.port), Handler)
        server.store = self
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return "stand-in"

    def freeze(self):
        self.is_frozen = True

    def verify(self):
        expect(not self.breaches, f"requests broke R2's limits: {self.breaches[:5]}")
        expect(self.refusals["TooManyRequests"], "no write was throttled, so that limit was not tested")
        return "no request broke a limit; retried: " + ", ".join(f"{self.refusals[code]} {code}" for code in sorted(self.refusals))

    def answer(self, method, target, headers, body):
        """Returns the body and the further headers of a success."""
        url = urllib.parse.urlsplit(target)
        bucket, _, key = urllib.parse.unquote(url.path)[1:].partition("/")
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        if method == "GET" and "versions" in query:
            raise Refusal(501, "NotImplemented")
        check_limits(method, bucket, key, query, headers)
        if method == "GET" and query.get("list-type") == "2":
            return self._list(query.get("prefix", ""), query.get("continuation-token", "empty:")), {}
        if method == "POST" and "delete" in query:
            return self._remove_many([key.text for key in ElementTree.fromstring(body).iterfind(".//{*}Key")]), {}
        if not key or query or method == "POST":
            raise Breach(501, "NotImplemented")
        if method == "DELETE":
            self._remove(key)
            return b"", {}
        if method == "PUT":
            self._put(key, body, headers.get("if-none-match") == "*")
        if key not in self._objects:
            raise Refusal(404, "NoSuchKey")
        content, written = self._objects[key]
        described = {"etag": f'"{hashlib.md5(content).hexdigest()}"', "last-modified": email.utils.formatdate(written, usegmt=True)}
        return content if method == "GET" else b"", described

    def _count_write(self, key):
        if time.monotonic() < self._last_write.get(key, float("-inf")) + SECONDS_BETWEEN_WRITES:
            self.refusals["TooManyRequests"] += 1
            raise Refusal(429, "TooManyRequests")
        self._last_write[key] = time.monotonic()

    def _put(self, key, content, must_be_new):
        if error := next(self._errors):
            self.refusals[error[1]] += 1
            raise Refusal(*error)
        self._count_write(key)
        if must_be_new and key in self._objects:
            raise Refusal(412, "PreconditionFailed")
        self._objects[key] = Object(content, time.time())

    def _remove(self, key):
        self._count_write(key)
        self._objects.pop(key, None)

    def _remove_many(self, keys):
        if len(keys) > KEYS_PER_REMOVAL_MAX:
            raise Breach(400, "MalformedXML")
        results = []
        for key in keys:
            try:
                self._remove(key)
                results.append(f"<Deleted><Key>{escape(key)}</Key></Deleted>")
            except Refusal as refusal:
                results.append(f"<Error><Key>{escape(key)}</Key>{describe(refusal)}</Error>")
        return f"<DeleteResult>{''.join(results)}</DeleteResult>".encode()

    def _list(self, prefix, token):
        kind, _, after = token.partition(":")
        keys = sorted(key for key in self._objects if key.startswith(prefix) and key > after)
        if kind == "empty":
            page, token = [], f"full:{after}"
        else:
            page = keys[:KEYS_PER_PAGE]
            token = f"empty:{page[-1]}" if len(keys) > len(page) else None
        parts = [f"<IsTruncated>{'true' if token else 'false'}</IsTruncated>"]
        if token:
            parts.append(f"<NextContinuationToken>{escape(token)}</NextContinuationToken>")
        for key in page:
            content, written = self._objects[key]
            modified = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(written))
            parts.append(f"<Contents><Key>{escape(key)}</Key><Size>{len(content)}</Size><LastModified>{modified}</LastModified></Contents>")
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode()


def check_limits(method, bucket, key, query, headers):
    metadata = sum(len(name) + len(value) for name, value in headers.items() if name.lower().startswith("x-amz-meta-"))
    for is_broken, status, code in [
        (bucket != BUCKET, 404, "NoSuchBucket"),
        (not re.search("/(auto|us-east-1)/s3/", headers.get("authorization", "")), 400, "InvalidRegionName"),
        (len(key.encode()) > KEY_BYTES_MAX, 400, "InvalidObjectName"),
        (metadata > METADATA_BYTES_MAX, 400, "MetadataTooLarge"),
        (method in ("PUT", "POST") and "content-length" not in headers, 411, "MissingContentLength"),
        (int(headers.get("content-length", 0)) > UPLOAD_BYTES_MAX, 400, "EntityTooLarge"),
        ("uploads" in query or "uploadId" in query, 400, "InvalidPart"),
        (any(UNIMPLEMENTED_HEADERS.match(name.lower()) for name in headers), 501, "NotImplemented"),
    ]:
        if is_broken:
            raise Breach(status, code)


def describe(refusal):
    return f"<Code>{refusal.args[1]}</Code><Message>The stand-in for R2 refuses the request.</Message>"


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 64


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        try:
            super().handle()
        except ConnectionError:
            # The run kills voters.
            pass

    def serve(self):
        store, length = self.server.store, int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if store.is_frozen:
            time.sleep(PATIENCE)
        if store.is_frozen or len(body) < length:
            self.close_connection = True
            return
        with store.lock:
            try:
                status, (content, headers) = 200, store.answer(self.command, self.path, self.headers, body)
            except Refusal as refusal:
                status, content, headers = refusal.args[0], f"<Error>{describe(refusal)}</Error>".encode(), {}
                if isinstance(refusal, Breach):
                    store.breaches.append(f"{self.command} {self.path}: {refusal.args[1]}")
        self.send_response(status)
        for name, value in {"content-length": len(content), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, *_):
        pass
