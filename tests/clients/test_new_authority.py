"""A node accepts an authority's certificates as soon as the call that trusts it has returned."""

import socket
import ssl

from history_support import Site
from support import REGION, TIMEOUT_SECONDS, Regions
from test_console_guards import Authority


def test_the_first_handshake_knows_a_new_authority(binary):
    with Regions(binary, names=[REGION]) as regions:
        site = Site(regions, REGION)
        host, port = site.env["KEYWARD_ENDPOINTS"].rsplit(":", 1)
        tls = ssl.create_default_context(cafile=site.env["KEYWARD_CA"])
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        tls.set_alpn_protocols(["h2"])
        for _ in range(5):
            Authority(site).certify("ada", 3600)
            tls.load_cert_chain(regions.data / "ada.pem", regions.data / "ada.key")
            with tls.wrap_socket(socket.create_connection((host, port), TIMEOUT_SECONDS), server_hostname=host) as one:
                # The settings of HTTP/2, and no alert.
                one.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                assert one.recv(1)
