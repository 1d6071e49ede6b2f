"""An S3 bucket with faults, which follows AWS's documented rules for versioning, Object Lock and encryption."""

import base64
import contextlib
import hashlib
import http.server
import ssl
import threading
import urllib.parse
from collections.abc import Iterator
from xml.sax.saxutils import escape

Response = tuple[int, bytes]
PAGE = 2


def element(name: str, **children: object) -> str:
    return f"<{name}>{fields(**children)}</{name}>"


def fields(**values: object) -> str:
    texts = {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in values.items()}
    return "".join(f"<{name}>{escape(text)}</{name}>" for name, text in texts.items())


def error(status: int, code: str) -> Response:
    return status, element("Error", Code=code).encode()


class MockS3(http.server.ThreadingHTTPServer):
    """Has the bucket `bucket` with a default retention, lists two objects in a page, and checks no signature.

    `faults` are the responses to the next requests of a method: a status with a body, `silent`, `cut` (half a
    body), or `lost` (the request takes effect).
    """

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        # Oldest first. None is a delete marker.
        self.versions: dict[str, list[bytes | None]] = {}
        self.faults: dict[str, list[tuple[int, str] | str]] = {"GET": [], "HEAD": [], "PUT": [], "DELETE": []}
        self.headers: list[dict[str, str]] = []
        self.has_conditions = True
        # The bucket's policy denies a write without these headers.
        self.demanded: dict[str, str] = {}
        self.is_throttling = False
        # The response to a write with a condition, if it has none, and that to a listing of versions, if it fails.
        self.no_conditions: Response = (501, b"")
        self.no_versions: Response | None = None
        # As with a retention policy of Google's: no object can be replaced or deleted.
        self.is_write_once = False
        # A lifecycle rule has moved these objects to an archive.
        self.archived: set[str] = set()
        self.listings = 0
        self.ended, self.lock = threading.Event(), threading.Lock()

    @property
    def objects(self) -> dict[str, bytes]:
        return {name: body for name, (*_, body) in list(self.versions.items()) if body is not None}


class Handler(http.server.BaseHTTPRequestHandler):
    server: MockS3

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.headers.append({name.lower(): value for name, value in self.headers.items()})
        faults = self.server.faults[self.command]
        fault = faults.pop(0) if faults else None
        if fault == "silent":
            self.server.ended.wait()
            return
        with self.server.lock:
            status, content = (fault[0], fault[1].encode()) if isinstance(fault, tuple) else self.result(body)
        if fault != "lost":
            self.send_response(status)
            self.send_header("content-length", str(len(content)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(content[: len(content) // 2] if fault == "cut" else content)

    do_GET = do_HEAD = do_PUT = do_DELETE = serve

    def result(self, body: bytes) -> Response:
        url = urllib.parse.urlsplit(self.path)
        name = urllib.parse.unquote(url.path).removeprefix("/bucket/")
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        signed = self.headers["authorization"].split("SignedHeaders=")[1].split(",")[0].split(";")
        if any(header.lower().startswith("x-amz-") and header.lower() not in signed for header in self.headers):
            return error(403, "AccessDenied")
        if self.server.is_throttling:
            return error(503, "SlowDown")
        if "versions" in query and self.server.no_versions:
            return self.server.no_versions
        if self.command == "GET" and name in self.server.archived:
            return error(403, "InvalidObjectState")
        if self.command in ["PUT", "DELETE"] and self.server.is_write_once and name in self.server.objects:
            return (412, b"") if self.headers.get("if-none-match") else error(403, "RetentionPolicyNotMet")
        if "prefix" in query:
            self.server.listings += 1
            return 200, f"<Result>{fields(Name='bucket', MaxKeys=PAGE)}{self.page(query)}</Result>".encode()
        if self.command in ["GET", "HEAD"]:
            content = self.server.versions.get(name, [None])[int(query.get("versionId", -1))]
            return error(404, "NoSuchKey") if content is None else (200, content)
        return self.put(name, body) if self.command == "PUT" else self.delete(name, query)

    def page(self, query: dict[str, str]) -> str:
        def entry(kind: str, name: str, body: bytes | None, **more: object) -> str:
            size = {} if body is None else {"Size": len(body)}
            return element(kind, Key=name, LastModified="2020-01-01T00:00:00.000Z", **size, **more)

        objects, versions = self.server.objects, self.server.versions
        names = sorted(name for name in versions if name.startswith(query["prefix"]))
        if "versions" not in query:
            names = [name for name in names if name in objects and name > query.get("continuation-token", "")]
            more = fields(NextContinuationToken=names[PAGE - 1]) if len(names) > PAGE else ""
            entries = [entry("Contents", name, objects[name]) for name in names[:PAGE]]
            return "".join(entries) + fields(IsTruncated=bool(more)) + more
        after = query.get("key-marker", ""), -int(query.get("version-id-marker", 0))
        rest = [(name, at) for name in names for at in reversed(range(len(versions[name]))) if (name, -at) > after]
        text = fields(IsTruncated=len(rest) > PAGE)
        if len(rest) > PAGE:
            text += fields(NextKeyMarker=rest[PAGE - 1][0], NextVersionIdMarker=rest[PAGE - 1][1])
        for name, at in rest[:PAGE]:
            kind = "DeleteMarker" if versions[name][at] is None else "Version"
            text += entry(kind, name, versions[name][at], VersionId=at, IsLatest=at + 1 == len(versions[name]))
        return text

    def put(self, name: str, body: bytes) -> Response:
        if "content-md5" not in self.headers:
            return error(400, "InvalidRequest")
        if base64.b64decode(self.headers["content-md5"]) != hashlib.md5(body).digest():
            return error(400, "BadDigest")
        if any(self.headers.get(header) != value for header, value in self.server.demanded.items()):
            return error(403, "AccessDenied")
        if self.headers.get("if-none-match") and (name in self.server.objects or not self.server.has_conditions):
            return (412, b"") if self.server.has_conditions else self.server.no_conditions
        self.server.versions[name] = [*self.server.versions.get(name, []), body]
        return 200, b""

    def delete(self, name: str, query: dict[str, str]) -> Response:
        if "versionId" in query:
            return error(403, "AccessDenied")
        self.server.versions[name] = [*self.server.versions.get(name, []), None]
        return 204, b""


@contextlib.contextmanager
def mock_s3(tls: ssl.SSLContext | None = None) -> Iterator[MockS3]:
    with MockS3() as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.ended.set()
            server.shutdown()
