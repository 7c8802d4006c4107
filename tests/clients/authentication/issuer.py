"""An OAuth issuer and a certificate authority on loopback. OpenSSL does their cryptography."""

import base64
import contextlib
import json
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NAME, AUDIENCE = "test-issuer", "thalweg"


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer:
    """Serves its keys and the client credentials grant at `http` and at `https`."""

    def __init__(self, folder):
        self.folder, self.keys = folder, []
        #: A status and a body to send instead of the keys.
        self.fault = None
        #: That header of the last request for the keys.
        self.authorization = None
        self.certify("root", "/CN=root")
        self.certify("server", "/CN=server")
        self.add_key("RS256")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "server.pem", folder / "server.key")
        self.http, self.https = f"http://{self.listen()}", f"https://{self.listen(tls)}"

    def openssl(self, words, *more, data=b""):
        return subprocess.run(["openssl", *words.split(), *more], input=data, cwd=self.folder, check=True,
                              capture_output=True).stdout

    def certify(self, name, subject):
        leaf = ("-CA root.pem -CAkey root.key -addext basicConstraints=CA:FALSE "
                "-addext subjectAltName=IP:127.0.0.1")
        self.openssl(f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key "
                     f"-out {name}.pem {leaf if name != 'root' else ''} -subj", subject)

    def lower_version(self, name):
        """Marks a certificate as X.509 version 1, which not every OpenSSL can issue."""
        file, field = self.folder / f"{name}.pem", bytes.fromhex("a0030201")
        der = ssl.PEM_cert_to_DER_cert(file.read_text())
        file.write_text(ssl.DER_cert_to_PEM_cert(der.replace(field + b"\2", field + b"\0", 1)))

    def add_key(self, algorithm):
        """Publishes a key whose id is the algorithm's name."""
        if algorithm.startswith("ES"):
            curve, size = f"P-{algorithm[2:]}", int(algorithm[2:]) // 8
            self.openssl(f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:{curve} -out {algorithm}")
            point = self.openssl(f"pkey -pubout -outform DER -in {algorithm}")[-2 * size:]
            key = {"kty": "EC", "crv": curve, "x": encode(point[:size]), "y": encode(point[size:])}
        else:
            self.openssl(f"genrsa -out {algorithm} 2048")
            modulus = self.openssl(f"rsa -noout -modulus -in {algorithm}").decode().split("=")[1]
            # With the sign byte that some issuers leave in front.
            key = {"kty": "RSA", "n": encode(b"\0" + bytes.fromhex(modulus)), "e": "AQAB"}
        self.keys.append({**key, "kid": algorithm})

    def token(self, user, algorithm="RS256", **changes):
        claims = {"iss": NAME, "aud": AUDIENCE, "sub": user, "exp": int(time.time()) + 3600, **changes}
        parts = {"alg": algorithm, "kid": algorithm}, claims
        signed = ".".join(encode(json.dumps(part).encode()) for part in parts)
        padding = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest" if "PS" in algorithm else ""
        signature = self.openssl(f"dgst -sha{algorithm[2:]} -sign {algorithm} {padding}",
                                 data=signed.encode())
        if algorithm.startswith("ES"):
            # From a DER sequence of two integers to two of fixed size.
            end, size = 4 + signature[3], int(algorithm[2:]) // 8
            numbers = signature[4:end], signature[end + 2:]
            signature = b"".join(it.rjust(size, b"\0")[-size:] for it in numbers)
        return f"{signed}.{encode(signature)}"

    def listen(self, tls=None):
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.issuer = self
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return f"127.0.0.1:{server.server_port}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.issuer.authorization = self.headers["Authorization"]
        self.respond(*(self.server.issuer.fault or (200, {"keys": self.server.issuer.keys})))

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        client = base64.b64decode(self.headers["Authorization"].split()[1]).decode().split(":")[0]
        self.respond(200, {"access_token": self.server.issuer.token(client), "token_type": "Bearer"})

    def respond(self, status, document):
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        # The broker disconnects if the document is too large.
        with contextlib.suppress(OSError):
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass
