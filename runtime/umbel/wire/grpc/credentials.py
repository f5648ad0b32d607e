"""Makes gRPC's TLS credentials: certificates on both sides, TLS 1.3 only, and files that are read again when they
change.

grpcio has no option for a minimum version. All certificates here have an ECDSA key, but the only TLS 1.2 cipher suite
left enabled needs an RSA key, so no handshake of TLS 1.2 can succeed. grpcio reads the variable when it first makes a
TLS context. Therefore it is set before grpcio is imported.
"""

import os
import sys

os.environ["GRPC_SSL_CIPHER_SUITES"] = "ECDHE-RSA-AES128-GCM-SHA256"
# Umbel's children only exec. On macOS Python forks for that, and gRPC's fork handlers can abort the child. On Linux the
# handlers stay: the user's code inherits the variable, and its own gRPC calls would hang in a loader's forked workers.
if sys.platform == "darwin":
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

import grpc

from umbel.common.files import stamp
from umbel.wire.credentials import Credentials


def server_credentials(files: Credentials) -> grpc.ServerCredentials:
    """Requires a client certificate that the trust bundle vouches for. The first handshake after a renewal uses the new
    files."""

    def read() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration(
            [(files.key.read_bytes(), files.certificate.read_bytes())], files.authorities.read_bytes()
        )

    def read_stamps() -> tuple[object, ...]:
        return tuple(map(stamp, (files.key, files.certificate, files.authorities)))

    seen = [read_stamps()]

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        try:
            now = read_stamps()
            if now == seen[0]:
                return None
            configuration = read()
        except OSError:  # the files are just being renewed, and the current certificate is still valid
            return None
        seen[0] = now
        return configuration

    return grpc.dynamic_ssl_server_credentials(read(), fetch, require_client_authentication=True)


def channel_credentials(files: Credentials) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(
        files.authorities.read_bytes(), files.key.read_bytes(), files.certificate.read_bytes()
    )
