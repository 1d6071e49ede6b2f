"""The web server of the example applications: each GET does one operation."""

import sys
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def serve(operation: Callable[[], object]) -> None:
    """Serves on the port that the first argument names."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status = 500
            try:
                operation()
                status = 200
            finally:
                self.send_response(status)
                self.end_headers()

    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
