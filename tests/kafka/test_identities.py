"""SCRAM and client certificates."""

import os
import signal
import struct
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import codes
import pytest
import trustme
from certificates import issue, secure, uri
from cluster import Cluster
from codes import rejected
from cryptography import x509
from java_clients import JavaConsumer
from librdkafka import deliver, new_producer
from node import BINARIES, CLIENT_PORT, Node
from placed import retry
from processes import CommandError, run, start, wait_for, wait_until_equal
from raw import RawClient
from tenant import Tenant
from wire import Connection, Login, ScramClient

SCRAM = "SCRAM-SHA-512"


def wait_for_log(node, text):
    wait_for(f"{text!r} in the server log", lambda: text in node.log.read_text())


def connect(node, login):
    connection = Connection(node.kafka, login=login)
    connection.call("Metadata", 12, topics=[])
    return connection


def assert_rejected(node, login, reason=""):
    with pytest.raises((OSError, codes.Rejected)):
        connect(node, login)
    wait_for_log(node, reason)


def java_trust(node):
    return {"ssl.truststore.type": "PEM", "ssl.truststore.location": node.ca}


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", SCRAM])
def test_real_clients_use_scram(secure_node, tenant, tmp_path, mechanism):
    login = tenant.login()
    user = f"{tenant.name}:{login.name}"
    sasl = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}
    settings = sasl | {"ssl.ca.location": str(secure_node.ca), "sasl.username": user, "sasl.password": login.token}
    with new_producer(secure_node.kafka, settings) as producer:
        deliver(producer, "orders", ["librdkafka"])
    # Debian's kcat has a librdkafka that repeats its nonce.
    run(
        tmp_path,
        "kcat",
        "-P",
        "-b",
        secure_node.kafka,
        "-t",
        "orders",
        *(f"-X{key}={value}" for key, value in settings.items()),
        stdin="kcat",
    )
    run(tmp_path, "env", f"SSL_CERT_FILE={secure_node.ca}", os.environ["FRANZ"], secure_node.kafka, mechanism, user, login.token, "orders")
    jaas = f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{user}" password="{login.token}";'
    with JavaConsumer(tmp_path, secure_node.kafka, "orders", sasl | java_trust(secure_node) | {"sasl.jaas.config": jaas}) as consumer:
        wait_until_equal(consumer.records, [(0, "librdkafka"), (1, "kcat"), (2, "franz-go")])


def test_scram_works_with_bare_frames(secure_node, tenant):
    def exchange(message):
        connection.socket.sendall(struct.pack(">i", len(message)) + message)
        return connection.socket.recv(struct.unpack(">i", connection.socket.recv(4))[0])

    login = tenant.login()
    scram = ScramClient(f"{tenant.name}:{login.name}", login.token, SCRAM)
    with Connection(secure_node.kafka, login=replace(login, token=None)) as connection:
        connection.call("SaslHandshake", 0, mechanism=SCRAM)
        scram.process_server_first_message(exchange(scram.first_message()))
        scram.process_server_final_message(exchange(scram.final_message()))
        assert connection.call("Metadata", 12, topics=[]).brokers


def test_unknown_user_looks_like_a_wrong_password(secure_node, tenant):
    def attempt():
        scram = ScramClient(f"{tenant.name}:later", "wrong", SCRAM)
        with Connection(secure_node.kafka, login=Login(secure_node.ca, "", None)) as connection:
            connection.call("SaslHandshake", 1, mechanism=SCRAM)
            challenge = connection.authenticate(scram.first_message())
            scram.process_server_first_message(challenge)
            with pytest.raises(codes.Rejected) as rejection:
                connection.authenticate(scram.final_message())
        return len(challenge), challenge.split(b",")[1:], rejection.value.code, str(rejection.value)

    unknown = attempt()
    login = tenant.login(name="later", kind=SCRAM)
    assert attempt() == unknown
    with rejected(codes.SASL_AUTHENTICATION_FAILED):
        connect(secure_node, replace(login, tenant="default"))


def test_replayed_scram_exchange_is_rejected(secure_node, tenant):
    login = tenant.login(kind=SCRAM)
    with connect(secure_node, login) as original, Connection(secure_node.kafka, login=replace(login, token=None)) as replay:
        replay.call("SaslHandshake", 1, mechanism=SCRAM)
        replay.authenticate(original.sasl_messages[0])
        with rejected(codes.SASL_AUTHENTICATION_FAILED):
            replay.authenticate(original.sasl_messages[1])
        replay.wait_until_closed()
    wait_for_log(secure_node, "replayed")


def test_unusual_certificates_work_or_name_their_problem(secure_node, tmp_path):
    def login(name, **options):
        secure_node.ctl("token", "create", name, "--uri", uri(name), "--allow", "read")
        return Login(secure_node.ca, "", None, certificate=issue(secure_node.authority, tmp_path, name, **options))

    private = x509.UnrecognizedExtension(x509.ObjectIdentifier(f"2.25.{2**127 + 5}"), b"\x05\x00")
    with Connection(secure_node.kafka, login=login("uuid", extensions=[(private, False)])) as connection:
        assert connection.call("Metadata", 12, topics=None).topics

    policies = x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("2.5.29.32.0"), None)])
    for rejected_login, problem in [
        (login("policies", extensions=[(policies, True)]), "critical extension"),
        (login("ancient", start=datetime(1960, 1, 1, tzinfo=UTC)), "before 1970"),
    ]:
        with pytest.raises(OSError), Connection(secure_node.kafka, login=rejected_login) as connection:
            connection.call("Metadata", 12, topics=None)
        wait_for_log(secure_node, problem)


def test_certificates_from_keytool_and_cert_manager_work(secure_node, tenant, tmp_path):
    secure_node.authority.private_key_pem.write_to_path(tmp_path / "ca.key")
    subject = r"CN=billing, OU=Zahlungen, O=Acme\, Inc., C=DE"
    # cert-manager's layout has an RSA key in PKCS#1, a chain with the intermediate CA, no subject, and symbolic links.
    script = f"""
        sign() {{ openssl x509 -req -CA "$1" -CAkey "$2" -extfile <(echo "$3"); }}
        store='-keystore java.p12 -storepass password -noprompt'
        keytool -genkeypair -keyalg EC -dname '{subject}' $store
        keytool -certreq $store | sign {secure_node.ca} ca.key extendedKeyUsage=clientAuth | cat - {secure_node.ca} >reply.pem
        keytool -importcert -file reply.pem $store
        openssl pkcs12 -in java.p12 -passin pass:password -nodes -out java.pem
        openssl req -newkey ed25519 -nodes -keyout issuer.key -subj /CN=issuer |
            sign {secure_node.ca} ca.key basicConstraints=CA:TRUE >issuer.pem
        mkdir ..data
        ln -s ..data/tls.crt ..data/tls.key .
        openssl genrsa -traditional >tls.key
        openssl req -new -key tls.key -subj / |
            sign issuer.pem issuer.key subjectAltName=critical,URI:{uri("pod")} | cat - issuer.pem >tls.crt
    """
    run(tmp_path, "bash", "-eo", "pipefail", "-c", script)
    for name, *identity in ("java", "--subject", subject), ("pod", "--uri", uri("pod")):
        secure_node.ctl("token", "create", name, *identity, "--tenant", tenant.name, "--allow", "read,append")
    files = {"ssl.ca.location": secure_node.ca, "ssl.certificate.location": tmp_path / "tls.crt", "ssl.key.location": tmp_path / "tls.key"}
    with new_producer(secure_node.kafka, {"security.protocol": "SSL"} | files) as producer:
        deliver(producer, "orders", ["a"])
    for options in ["--cert=java.pem"], ["--cert=tls.crt", "--cert-key=tls.key"]:
        run(tmp_path, *anonymous_ctl(secure_node), "append", "orders", "--tenant", tenant.name, *options, stdin="b")
    keystore = {"security.protocol": "SSL", "ssl.keystore.location": tmp_path / "java.p12", "ssl.keystore.password": "password"}
    with JavaConsumer(tmp_path, secure_node.kafka, "orders", keystore | java_trust(secure_node)) as consumer:
        wait_until_equal(consumer.records, [(0, "a"), (1, "b"), (2, "b")])
    [entry] = wait_for("the audit entry", lambda: secure_node.ctl_json("audit", "--actor", "pod"))
    assert entry["certificate"] == f"URI {uri('pod')}"


def anonymous_ctl(node):
    return [BINARIES / "duramenctl", "--ca", node.ca, "--endpoint", f"https://{node.host}:{CLIENT_PORT}"]


def test_connections_end_with_their_certificate_and_renewed_clients_continue(tmp_path):
    with secure(Node(tmp_path)) as node:
        login = Login(node.ca, "", None, certificate=issue(node.authority, tmp_path, "shop"))
        assert_rejected(node, login, uri("shop"))
        node.ctl("token", "create", "shop", "--uri", uri("shop"), "--allow", "read")
        issue(node.authority, tmp_path, "shop", seconds=8)
        connect(node, login).wait_until_closed()
        assert_rejected(node, login, "has expired")

        issue(node.authority, tmp_path, "shop")
        node.append("orders", ["before"])
        output = tmp_path / "output"
        with output.open("w") as file, connect(node, login) as old:
            reader = start(
                tmp_path / "reader.log",
                *anonymous_ctl(node),
                "read",
                "orders",
                "-f",
                "--from=0",
                "--format=value",
                "--cert=shop.pem",
                stdout=file,
            )
            wait_until_equal(output.read_text, "before\n")
            successor = trustme.CA()
            issue(successor, tmp_path, "shop")
            assert_rejected(node, login, "not signed by a CA in listen.client_ca")
            successor.cert_pem.write_to_path(node.settings["listen.client_ca"])
            node.process.send_signal(signal.SIGHUP)
            old.wait_until_closed()
        node.kill()
        node.start()
        node.append("orders", ["after"])
        wait_until_equal(output.read_text, "before\nafter\n")
        reader.kill()


def test_revocation_reaches_all_nodes_and_survives_a_restore(tmp_path):
    cluster = Cluster(tmp_path, {"cluster.lease": "2s"})
    first = secure(*cluster.nodes)
    with cluster, Tenant(first) as tenant:
        leaked = [tenant.login(kind=kind) for kind in (SCRAM, "certificate")]
        first.ctl("restore-point", "create", "earlier")
        kept = [tenant.login(kind=kind) for kind in (SCRAM, "certificate")]
        connections = [
            wait_for("a login", lambda node=node, login=login: connect(node, login)) for node in cluster.nodes for login in leaked
        ]
        for login in leaked:
            first.ctl("token", "revoke", login.name)
        for connection in connections:
            connection.wait_until_closed()
        cluster.restore("earlier")
        cluster.start()
        last = cluster.nodes[-1]
        for login in leaked + kept:
            assert_rejected(last, login)
        retry(first, "token", "accept-restored")
        assert all(RawClient(last.kafka, login=login).topics() for login in kept)
        assert_rejected(last, leaked[0], "SCRAM user name or password")
        assert_rejected(last, leaked[1], "was revoked")
        first.ctl("token", "create", "again", "--subject-of", leaked[1].certificate, "--allow", "read")
        assert RawClient(last.kafka, login=leaked[1]).topics()


def test_rollback_stays_possible_until_finalize(tmp_path):
    def restart(binaries):
        node.kill()
        node.binary = binaries / "duramen"
        node.start({"listen.client_ca": None})

    def create(name):
        return node.ctl_json("token", "create", name, "--allow", "read", "--out", name)[0].get("scram")

    with secure(Node(tmp_path, {"cluster.level": 2})) as node:
        assert create("early") is False
        with pytest.raises(CommandError, match="finalize"):
            node.ctl("token", "create", "shop", "--uri", uri("shop"), "--allow", "read")
        restart(Path(os.environ["RELEASE_0_3_0"]))
        assert create("old") is None
        restart(BINARIES)
        node.ctl("restore-point", "create", "unfinalized")
        node.ctl("cluster", "finalize")
        login = Login(node.ca, "default", (tmp_path / "old").read_text().strip(), "old", SCRAM)
        assert_rejected(node, login)
        assert create("old") is True
        assert RawClient(node.kafka, login=login).topics()

        node.restore("unfinalized", "branch")
        node.start()
        with pytest.raises(CommandError, match="SCRAM keys of old"):
            node.ctl("token", "accept-restored")
        restart(Path(os.environ["RELEASE_0_3_0"]))
        assert RawClient(node.kafka, login=replace(login, mechanism="PLAIN")).topics()
        restart(BINARIES)
        node.ctl("cluster", "finalize")
        node.ctl("token", "accept-restored")
        assert RawClient(node.kafka, login=login).topics()


@pytest.mark.parametrize("mode", ["require", "accept"])
def test_ended_mapping_never_falls_back_to_another_one_or_another_tenant(tmp_path, mode):
    def grant(name):
        node.ctl("token", "create", name, "--uri", uri("shop"), "--tenant", "shop", "--allow", "read")

    node = secure(Node(tmp_path))
    node.settings["access.tokens"] = mode
    login = Login(node.ca, "", None, certificate=issue(node.authority, tmp_path, "shop"))
    (tmp_path / "chain.pem").write_text(node.ca.read_text() + login.certificate.read_text())
    with node:
        node.ctl("tenant", "create", "shop")
        node.ctl("restore-point", "create", "earlier")
        assert "CN=shop" in node.ctl("token", "create", "wide", "--subject-of", "chain.pem", "--allow", "admin")
        grant("first")
        node.ctl("token", "revoke", "first")
        assert_rejected(node, login, "was revoked")
        grant("second")
        node.restore("earlier")
        node.start()
        assert_rejected(node, login)
        grant("third")
        connect(node, login)
        node.ctl("token", "revoke", "third")
        node.ctl("token", "accept-restored")
        assert_rejected(node, login)
