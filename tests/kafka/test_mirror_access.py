"""How a mirror signs in to Kafka, and what it says if it can't."""

import base64
import hashlib
import hmac
import json
import socketserver
import struct
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import pytest
import trustme
from batches import batch
from brokers import ApacheKafka
from certificates import issue
from confluent_kafka.admin import AclBinding, AdminClient
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from mirrored import Mirror
from node import BINARIES, CLIENT_PORT
from processes import DEADLINE_SECONDS, ENVIRONMENT, CommandError, run, wait_for, wait_until_equal

TLS_PORT, SASL_PORT = 18712, 18713
LOGIN_MODULES = {
    "plain": 'plain.PlainLoginModule required user_backup="secret"',
    "scram-sha-256": "scram.ScramLoginModule required",
    "scram-sha-512": "scram.ScramLoginModule required",
    "oauthbearer": 'oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker"',
}


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    directory, authority = tmp_path_factory.mktemp("secure-kafka"), trustme.CA()
    kafka = ApacheKafka(directory)
    [broker] = kafka.brokers
    own = authority.issue_cert(broker.host)
    key = load_pem_private_key(own.private_key_pem.bytes(), None).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "broker.pem").write_bytes(key + own.cert_chain_pems[0].bytes())
    authority.cert_pem.write_to_path(directory / "ca.pem")
    issue(authority, directory, "backup")
    broker.settings["listeners"] += f",SSL://{broker.host}:{TLS_PORT},SASL_SSL://{broker.host}:{SASL_PORT}"
    broker.settings |= {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "connections.max.reauth.ms": 4000,
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
        "listener.name.ssl.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": ",".join(LOGIN_MODULES).upper(),
        "ssl.keystore.location": directory / "broker.pem",
        "ssl.keystore.type": "PEM",
        "ssl.truststore.location": directory / "ca.pem",
        "ssl.truststore.type": "PEM",
        "super.users": "User:ANONYMOUS",
    }
    for name, module in LOGIN_MODULES.items():
        broker.settings[f"listener.name.sasl_ssl.{name}.sasl.jaas.config"] = f"org.apache.kafka.common.security.{module};"
    for bits in 256, 512:
        kafka.format_options += ["--add-scram", f"SCRAM-SHA-{bits}=[name=backup,password=secret]"]
    with kafka:
        yield kafka


def set_access(kafka, prefix, operations, resource="TOPIC", permission="ALLOW"):
    admin = AdminClient({"bootstrap.servers": kafka.addresses})
    rules = [AclBinding(resource, prefix, "PREFIXED", "User:*", "*", operation, permission) for operation in operations]
    for result in admin.create_acls(rules).values():
        result.result(DEADLINE_SECONDS)
    # The broker applies metadata in order.
    kafka.client.create(f"barrier-{time.monotonic_ns()}")


def secured(node, kafka, topic, port=SASL_PORT, **options):
    return Mirror(node, f"{kafka.brokers[0].host}:{port}", topic, {"tls": True, "ca_file": kafka.directory / "ca.pem"} | options)


@contextmanager
def serving(handler):
    with socketserver.TCPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def unsigned_token():
    parts = {"alg": "none"}, {"sub": "backup", "exp": time.time() + 600}
    return "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)


class TokenEndpoint(BaseHTTPRequestHandler):
    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"]))
        credentials = base64.b64decode(self.headers["Authorization"].split()[1])
        self.send_response(200 if (credentials, form) == (b"backup:secret", b"grant_type=client_credentials&scope=kafka") else 401)
        self.end_headers()
        self.wfile.write(json.dumps({"access_token": unsigned_token()}).encode())


@pytest.mark.slow
@pytest.mark.parametrize("method", [*LOGIN_MODULES, "token-file", "certificate"])
def test_signs_in_with(kafka, node, client, topic, group, tmp_path, method):
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["a"]))
    kafka.client.commit(group, topic, 1)
    set_access(kafka, topic, ["READ", "DESCRIBE_CONFIGS"])
    set_access(kafka, topic, ["DESCRIBE"], "GROUP")
    secret, wrong, right = tmp_path / "secret", "wrong", "secret\r\n"
    with serving(TokenEndpoint) as endpoint:
        options = {"sasl": method, "username": "backup", "password_file": secret}
        if method == "oauthbearer":
            options |= {"token_url": f"http://{endpoint}/token", "scope": "kafka"}
        elif method == "token-file":
            options, right = {"sasl": "oauthbearer", "token_file": secret}, unsigned_token()
        elif method == "certificate":
            options = {"port": TLS_PORT, "cert_file": secret, "key_file": secret}
            wrong, right = issue(trustme.CA(), tmp_path, "backup").read_text(), (kafka.directory / "backup.pem").read_text()
        mirror = secured(node, kafka, topic, **options)
        secret.write_text(wrong)
        with pytest.raises(CommandError, match=r"exit code 1: .*kafka_authentication"):
            mirror.once()
        secret.write_text(right)
        mirror.once()
    assert (client.values(topic), client.committed(group)) == (["a"], {0: (1, "")})


@pytest.mark.slow
def test_signs_in_with_the_properties_of_a_java_client(kafka, node, client, topic, tmp_path):
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["a"]))
    set_access(kafka, topic, ["READ", "DESCRIBE_CONFIGS"])
    run(tmp_path, "keytool", "-importcert", "-noprompt", "-file", kafka.directory / "ca.pem", "-keystore", "ca", "-storepass", "changeit")
    (tmp_path / "client.properties").write_text(f"""
        bootstrap.servers = {kafka.brokers[0].host}:{SASL_PORT}
        security.protocol = SASL_SSL
        sasl.mechanism = SCRAM-SHA-512
        sasl.jaas.config = org.apache.kafka.common.security.scram.ScramLoginModule required \\
            username="backup" password='secret';
        ssl.truststore.location = ca
        ssl.truststore.password = changeit
        acks = all
    """)
    mirror = Mirror(node, "", topic)
    mirror.kafka = {"properties_file": tmp_path / "client.properties"}
    mirror.configure()
    mirror.once()
    assert client.values(topic) == ["a"]


@pytest.mark.slow
def test_failed_token_request_and_later_sign_in_are_retried(kafka, node, client, topic, tmp_path):
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["a"]))
    set_access(kafka, topic, ["READ", "DESCRIBE_CONFIGS"])
    (tmp_path / "secret").write_text("secret")
    responses = [(503, ""), (200, unsigned_token()), (200, "rejected"), (200, "rejected")]

    class Unreliable(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            status, token = responses.pop(0) if responses else (200, unsigned_token())
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps({"access_token": token}).encode())

    with serving(Unreliable) as endpoint:
        options = {"username": "backup", "password_file": tmp_path / "secret", "token_url": f"http://{endpoint}/token"}
        secured(node, kafka, topic, sasl="oauthbearer", **options).once()
    assert (client.values(topic), responses) == (["a"], [])


@pytest.mark.slow
def test_dry_run_of_a_restore_needs_every_permission_of_the_run(kafka, node, client, topic, group, tmp_path):
    client.create(topic)
    client.produce(topic, batch(["a"]))
    client.commit(group, topic, 1)
    (tmp_path / "secret").write_text("secret")
    mirror = secured(node, kafka, topic, sasl="plain", username="backup", password_file=tmp_path / "secret")
    set_access(kafka, topic, ["DESCRIBE"])
    for complaint, resource, name, operation in [
        ("the creation", "TOPIC", topic, "CREATE"),
        ("records for", "TOPIC", topic, "WRITE"),
        ("the settings", "TOPIC", topic, "ALTER_CONFIGS"),
        (f"group .*{group}", "GROUP", group, "READ"),
        (f"group .*{group}", "TOPIC", topic, "READ"),
        ("duramen-restore-", "GROUP", f"duramen-restore-{topic}", "READ"),
    ]:
        with pytest.raises(CommandError, match=f"kafka_permission.*{complaint}|{complaint}.*kafka_permission"):
            mirror.ctl("restore", topic, "--dry-run")
        set_access(kafka, name, [operation], resource)
    mirror.ctl("restore", topic, "--dry-run")
    assert topic not in kafka.client.topics() and not {name for name in kafka.client.groups() if topic in name}
    assert mirror.ctl("restore", topic)["records"] == 1


@pytest.mark.slow
def test_missing_permission_is_reported_and_is_no_deletion(kafka, node, topic, group, tmp_path):
    (tmp_path / "secret").write_text("secret")
    mirror = secured(node, kafka, topic, sasl="plain", username="backup", password_file=tmp_path / "secret")
    kafka.client.create(topic)
    kafka.client.commit(group, topic, 0)
    for granted, complaint in ("DESCRIBE", "permission Describe"), ("DESCRIBE_CONFIGS", "the settings"), ("READ", "the fetch"):
        with pytest.raises(CommandError, match=complaint):
            mirror.once()
        with pytest.raises(CommandError, match=complaint):
            mirror.ctl("run", "--dry-run")
        set_access(kafka, topic, [granted])
    for name in topic, f"duramen-restore-{topic}":
        set_access(kafka, name, ["DESCRIBE"], "GROUP")
    kafka.client.produce(topic, batch(["a"]))
    with mirror:
        mirror.sync()
        with pytest.raises(CommandError, match="the permission Delete"):
            mirror.ctl("restore", topic, "--truncate", "--dry-run")
        set_access(kafka, topic, ["ALL"], "GROUP", "DENY")
        wait_for("the skipped group", lambda: f"group {group}" in mirror.status()["skipped"])
        set_access(kafka, topic, ["ALL"], permission="DENY")
        status = wait_for("an old sync point", lambda: (status := mirror.status())["sync_point_age_seconds"] > 6 and status)
    assert "TopicAuthorizationFailed" in status["waiting_for"] and not status["pending"]


@pytest.mark.slow
@pytest.mark.parametrize("granted", ["DESCRIBE", "DESCRIBE_CONFIGS"])
def test_loss_is_counted_while_a_permission_is_missing(kafka, node, topic, tmp_path, granted):
    (tmp_path / "secret").write_text("secret")
    mirror = secured(node, kafka, topic, sasl="plain", username="backup", password_file=tmp_path / "secret")
    kafka.client.create(topic)
    kafka.client.produce(topic, batch(["record"] * 10))
    kafka.client.trim(topic, 2)
    set_access(kafka, topic, {"DESCRIBE", granted})
    with mirror:
        wait_for("the error", lambda: "TopicAuthorizationFailed" in (mirror.status()["waiting_for"] or ""))
        if granted == "DESCRIBE":
            kafka.client.delete(topic)
        else:
            kafka.client.trim(topic, 10)
        wait_until_equal(lambda: (mirror.pending(), mirror.status()["lost_offsets"]), (["loss"], 8))


def scripted(responses, requests):
    """A broker that sends these bodies. A number stands for a frame that has only that size."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for body in responses:
                requests.append(self.rfile.read(int.from_bytes(self.rfile.read(4))))
                self.wfile.write(body.to_bytes(4) if isinstance(body, int) else (len(body) + 4).to_bytes(4) + requests[-1][4:8] + body)

    return Handler


def versions(*apis):
    return struct.pack(">hi", 0, len(apis)) + b"".join(struct.pack(">hhh", key, 0, last) for key, last in apis)


@pytest.mark.parametrize(
    ("responses", "code"),
    [
        ([], "kafka_unreachable"),
        ([1000], "kafka_unreachable"),
        ([int.from_bytes(b"HTTP")], "kafka_malformed"),
        ([struct.pack(">hi", 0, 2**31 - 1)], "kafka_malformed"),
        ([versions((3, 7)), struct.pack(">ii", 0, 2**31 - 1)], "kafka_malformed"),
        ([versions((3, 6))], "kafka_unsupported"),
    ],
)
def test_unusable_broker_gives_an_error(node, topic, responses, code):
    with serving(scripted(responses, [])) as address, pytest.raises(CommandError, match=f"exit code 1: .*{code}"):
        Mirror(node, address, topic).ctl("run")


def test_msk_token_is_a_presigned_url(node, topic):
    requests = []
    responses = [versions((17, 1), (36, 1)), bytes(6), struct.pack(">hhiq", 58, -1, 0, 0)]
    with serving(scripted(responses, requests)) as address, pytest.raises(CommandError, match="kafka_authentication"):
        Mirror(node, address, topic, {"sasl": "msk-iam", "region": "eu-west-1"}).ctl("run")
    url = urlsplit(base64.urlsafe_b64decode(requests[-1].split(b"Bearer ")[1].rstrip(b"\x01") + b"==").decode())
    query = dict(parse_qsl(url.query))
    signature, _ = query.pop("X-Amz-Signature"), query.pop("User-Agent")
    scope = f"{query['X-Amz-Date'][:8]}/eu-west-1/kafka-cluster/aws4_request"
    request = f"GET\n/\n{urlencode(sorted(query.items()), quote_via=quote)}\nhost:{url.netloc}\n\nhost\n{hashlib.sha256().hexdigest()}"
    key = b"AWS4test"
    for part in *scope.split("/"), f"AWS4-HMAC-SHA256\n{query['X-Amz-Date']}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}":
        key = hmac.digest(key, part.encode(), "sha256")
    assert (url.netloc, query["Action"], signature) == ("kafka.eu-west-1.amazonaws.com", "kafka-cluster:Connect", key.hex())


def test_msk_credentials_come_through_the_proxy(node, topic, tmp_path, monkeypatch):
    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self):
            targets.append(self.path)
            self.send_error(403)

    targets, responses = [], [versions((17, 1), (36, 1)), bytes(6)]
    (tmp_path / "token").write_text("token")
    with serving(Proxy) as proxy, serving(scripted(responses, [])) as address:
        # One server plays both parts, because only a request to a proxy has a whole URL.
        variables = {"HTTP_PROXY": f"http://{proxy}", "AWS_ENDPOINT_URL_STS": f"http://{proxy}"}
        variables |= {"AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"), "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/mirror"}
        monkeypatch.delitem(ENVIRONMENT, "AWS_ACCESS_KEY_ID")
        for name, value in variables.items():
            monkeypatch.setitem(ENVIRONMENT, name, value)
        with pytest.raises(CommandError):
            Mirror(node, address, topic, {"sasl": "msk-iam", "region": "eu-west-1"}).ctl("run")
    assert set(targets) == {f"http://{proxy}/"}


def test_mirror_needs_a_token_for_its_whole_tenant(secure_node, node, client, topic, tmp_path):
    client.create(topic)
    client.produce(topic, batch(["a"]))
    mirror = Mirror(secure_node, node.kafka, topic)

    def run_with(name, rights, *options):
        secure_node.ctl("token", "create", name, "--tenant=default", f"--allow={rights}", "--out", tmp_path / name, *options)
        connection = [f"--endpoint=https://{secure_node.host}:{CLIENT_PORT}", "--token-file", tmp_path / name]
        # As on ECS.
        variables = [f"MIRROR={mirror.file.read_text()}", f"NODE_CA={secure_node.ca.read_text()}", "DURAMEN_CA=env:NODE_CA"]
        run(tmp_path, "env", *variables, BINARIES / "duramenctl", "mirror", "run", "env:MIRROR", "--once", *connection)

    for name, rights, *options in ["a", "read,append"], ["b", "read,admin"], ["c", "read,append,admin", f"--streams={topic}"]:
        with pytest.raises(CommandError, match="permission_denied"):
            run_with(name, rights, *options)
    run_with("d", "read,append,admin")
    assert len(secure_node.ctl_json("read", topic)) == 1
