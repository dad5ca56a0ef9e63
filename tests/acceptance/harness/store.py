"""Stands in front of a real S3 server, with TLS and with the fault that the file `fault` names. Also plays EC2's metadata service."""
import hashlib, hmac, http.client, http.server, json, pathlib, re, ssl, sys, threading, time

address, key, token = sys.argv[1:]
TOKEN = "x-amz-security-token"
fault = pathlib.Path("fault")


def flipped(data):
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.close_connection = True
        self.serve(self.rfile.read(int(self.headers.get("Content-Length", 0))))

    do_PUT = do_POST = do_HEAD = do_DELETE = do_GET

    def answer(self, status, body=b"", headers=None):
        self.send_response_only(status)
        for name, value in (headers or [("Content-Length", len(body)), ("ETag", '"0"')]) + [("Connection", "close")]:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


class Store(Handler):
    def authorization(self, *more, without=TOKEN):
        """The request's signature, with these headers in place of its session token. The server behind takes no token."""
        scope, names = re.search("store-id/(.*?), ?SignedHeaders=(.*?),", self.headers["Authorization"]).groups()
        names = sorted(set(names.split(";")) - {TOKEN, without} | set(more))
        path, _, query = self.path.partition("?")
        lines = [self.command, path, "&".join(sorted(query.split("&"))), *(f"{name}:{self.headers[name]}" for name in names)]
        asked = "\n".join([*lines, "", ";".join(names), self.headers["x-amz-content-sha256"]])
        text = "\n".join(["AWS4-HMAC-SHA256", self.headers["x-amz-date"], scope, hashlib.sha256(asked.encode()).hexdigest()])
        signature = f"AWS4{key}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        return f"AWS4-HMAC-SHA256 Credential=store-id/{scope}, SignedHeaders={';'.join(names)}, Signature={signature.hex()}"

    def serve(self, body):
        now, writes = fault.read_text(), self.command == "PUT"
        with open("requests", "a") as requests:
            print(self.command, self.path, file=requests)
        if now == "off":
            return
        signed = self.headers[TOKEN] == token and self.headers["Authorization"] == self.authorization(TOKEN)
        denied = {"denies": True, "wants-token": not signed, "write-only": not writes, "keeps": self.command == "DELETE"}
        denied["create-only"] = not writes or pathlib.Path("data" + self.path).exists()
        if denied.get(now):
            # Amazon's errors repeat the request too.
            return self.answer(403, f"<Error><Code>AccessDenied</Code>{self.headers}</Error>".encode())
        if now == "full" and writes:
            return self.answer(400, b"<Error><Code>QuotaExceeded</Code></Error>")
        if now == "stalls-once" and writes:
            fault.write_text("")
            return self.answer(400, b"<Error><Code>RequestTimeout</Code></Error>")
        if now == "busy" and self.command == "DELETE":
            return self.answer(503, b"<Error><Code>SlowDown</Code></Error>")
        if now == "swallows" and writes:
            return self.answer(200)
        if now == "floods":
            self.answer(200, headers=[("ETag", '"0"')])
            while True:
                self.wfile.write(bytes(1 << 20))
        while fault.read_text() == "hangs":
            time.sleep(0.1)
        behind = http.client.HTTPConnection("127.0.0.1", 9001)
        headers = {name.lower(): value for name, value in self.headers.items() if name not in ("Expect", TOKEN)}
        if signed:
            headers["authorization"] = self.authorization()
        if now == "knows-no-ranges" and headers.pop("range", None):
            headers["authorization"] = self.authorization(without="range")
        if now == "cuts" and writes:
            behind.request(self.command, self.path, body[: len(body) // 2], headers)
            return behind.close()
        behind.request(self.command, self.path, flipped(body) if now == "flips" and writes else body, headers)
        answer = behind.getresponse()
        body = answer.read()
        if b"<Contents>" in body:
            # Amazon stores such a key. The server behind can't.
            odd = b"<Contents><Key>etcd//odd</Key><Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
            return self.answer(answer.status, body.replace(b"<Contents>", odd + b"<Contents>", 1))
        downloads = self.command == "GET" and "?" not in self.path and answer.status in (200, 206)
        if downloads and now == "flips":
            body = flipped(body)
        if downloads and now == "cuts-once":
            fault.write_text("")
            body = body[:100]
        self.answer(200 if now == "ranges-with-200" and answer.status == 206 else answer.status, body, answer.getheaders())


class Metadata(Handler):
    def serve(self, _body):
        if self.command == "PUT":
            return self.answer(200, b"session==")
        if self.headers["X-aws-ec2-metadata-token"] != "session==":
            return self.answer(401)
        if not self.path.endswith("/etcd-role"):
            return self.answer(200, b"etcd-role")
        profile = {"AccessKeyId": "store-id", "SecretAccessKey": key, "Token": token, "Expiration": "2099-01-01T00:00:00Z"}
        self.answer(200, json.dumps(profile, indent=2, separators=(",", " : ")).encode())


threading.Thread(target=http.server.ThreadingHTTPServer((address, 9002), Metadata).serve_forever).start()
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("server.crt", "server.key")
server = http.server.ThreadingHTTPServer((address, 9000), Store)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
