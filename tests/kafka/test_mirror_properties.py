"""The stores and certificates of a `client.properties`. The broker is a script, which only says that it is too old."""

import ssl
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)
from node import BINARIES
from processes import CommandError, run
from test_mirror_access import scripted, serving, versions

PASSWORD, KEY_PASSWORD, WRONG = "store-secret", "key-secret", "wrong-secret"
AUTHORITY = x509.BasicConstraints(ca=True, path_length=None)
CONSTRAINTS = x509.NameConstraints(permitted_subtrees=[x509.DNSName("example.org")], excluded_subtrees=None)


class Identity(NamedTuple):
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    def pem(self, password=None):
        encryption = BestAvailableEncryption(password.encode()) if password else NoEncryption()
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption) + self.certificate.public_bytes(Encoding.PEM)


def identity(name, issuer=None, *extensions, days=(-1, 1)):
    """A certificate without extensions has version 1."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    start, end = (datetime.now(UTC) + timedelta(days=count) for count in days)
    issuer_name = issuer.certificate.subject if issuer else subject
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), x509.random_serial_number(), start, end)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    builder._version = x509.Version.v3 if extensions else x509.Version.v1
    certificate = builder.sign(issuer.key if issuer else key, SHA256())
    assert certificate.version == builder._version
    return Identity(key, certificate)


def names(host):
    return x509.SubjectAlternativeName([x509.DNSName(host)])


def dry_run(directory, server, settings, chain=(), client_authority=None, version=ssl.TLSVersion.TLSv1_3):
    """Returns the command's error. It has the code `kafka_unsupported` if both sides have accepted the connection."""
    (directory / "server.pem").write_bytes(server.pem() + b"".join(one.certificate.public_bytes(Encoding.PEM) for one in chain))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = context.maximum_version = version
    context.load_cert_chain(directory / "server.pem")
    if client_authority:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=client_authority.certificate.public_bytes(Encoding.DER))

    class Secured(scripted([versions((3, 6))], [])):
        def setup(self):
            self.request = context.wrap_socket(self.request, server_side=True)
            super().setup()

    with serving(Secured) as address, pytest.raises(CommandError) as error:
        settings = {"bootstrap.servers": address.replace("127.0.0.1", "localhost"), "security.protocol": "SSL"} | settings
        (directory / "client.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        # No node listens at this endpoint.
        run(directory, BINARIES / "duramenctl", "-e", "http://127.0.0.1:1", "mirror", "run", "client.properties", "--dry-run", "--json")
    assert "secret" not in str(error.value)
    return str(error.value)


def certificate_cases():
    root, impostor = identity("CA", None, AUTHORITY), identity("CA", None, AUTHORITY)
    constrained, leaf = identity("CA", None, AUTHORITY, CONSTRAINTS), identity("leaf", root, names("leaf"))
    intermediate, own = identity("middle", root, AUTHORITY), identity("localhost")
    not_authority = x509.BasicConstraints(ca=False, path_length=None)
    unchecked = {"ssl.endpoint.identification.algorithm": ""}
    # Each case has the server, its chain, the trusted certificate, further settings, and whether the mirror connects.
    return {
        "ordinary": (identity("x", intermediate, names("localhost")), [intermediate], root, {}, True),
        "version 1": (identity("localhost", root), [], root, {}, True),
        "trusted itself": (own, [], own, {}, True),
        "not trusted itself": (own, [], identity("localhost"), {}, False),
        "expired": (identity("localhost", root, days=(-2, -1)), [], root, {}, False),
        "not valid yet": (identity("localhost", root, days=(1, 2)), [], root, {}, False),
        "other key of the authority": (identity("localhost", impostor), [], root, {}, False),
        "version 1 below an intermediate": (identity("localhost", intermediate), [intermediate], root, {}, False),
        "version 1 under constraints": (identity("localhost", constrained), [], constrained, {}, False),
        "signed by a trusted leaf": (identity("localhost", leaf), [], leaf, {}, False),
        "other common name": (identity("other", root), [], root, {}, False),
        "common name": (identity("localhost", root, not_authority), [], root, {}, True),
        "common name beside other names": (identity("localhost", root, names("other")), [], root, {}, False),
        "common name under constraints": (identity("localhost", constrained, not_authority), [], constrained, {}, False),
        "unchecked name": (identity("other", root, names("other")), [], root, unchecked, True),
        "unchecked name of another authority": (identity("other", impostor, names("other")), [], root, unchecked, False),
    }


CASES = certificate_cases()


@pytest.mark.parametrize("case", CASES)
def test_certificate_of_a_broker(tmp_path, case):
    server, chain, trusted, settings, connects = CASES[case]
    (tmp_path / "ca.pem").write_bytes(trusted.certificate.public_bytes(Encoding.PEM))
    for version in ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3:
        error = dry_run(tmp_path, server, {"ssl.truststore.location": "ca.pem"} | settings, chain, version=version)
        assert ("kafka_unsupported" if connects else "certificate") in error and connects == ("kafka_unsupported" in error)


def keytool(directory, *arguments):
    run(directory, "keytool", "-J-XX:TieredStopAtLevel=1", "-noprompt", *arguments)


@pytest.mark.parametrize("kind", ["PEM", pytest.param("PKCS12", marks=pytest.mark.slow), pytest.param("JKS", marks=pytest.mark.slow)])
def test_stores_work_and_a_wrong_password_is_named(tmp_path, kind):
    root = identity("CA", None, AUTHORITY)
    server, user = identity("broker", root, names("localhost")), identity("backup", root)
    settings = {"ssl.truststore.location": "trust", "ssl.keystore.location": "keys", "ssl.keystore.type": kind}
    (tmp_path / "ca.pem").write_bytes(root.certificate.public_bytes(Encoding.PEM))
    if kind == "PEM":
        (tmp_path / "ca.pem").rename(tmp_path / "trust")
        (tmp_path / "keys").write_bytes(user.pem(KEY_PASSWORD))
        passwords = {"ssl.key.password": KEY_PASSWORD}
    else:
        keytool(tmp_path, "-importcert", "-file", "ca.pem", "-keystore", "trust", "-storetype", kind, "-storepass", PASSWORD)
        encryption = BestAvailableEncryption(PASSWORD.encode())
        (tmp_path / "user.p12").write_bytes(pkcs12.serialize_key_and_certificates(b"user", *user, [root.certificate], encryption))
        passwords = {"ssl.truststore.password": PASSWORD, "ssl.keystore.password": PASSWORD}
        source = ["-srckeystore", "user.p12", "-srcstorepass", PASSWORD, "-srcalias", "user"]
        target = ["-destkeystore", "keys", "-deststoretype", kind, "-deststorepass", PASSWORD]
        if kind == "JKS":
            passwords["ssl.key.password"] = KEY_PASSWORD
            target += ["-destkeypass", KEY_PASSWORD]
        keytool(tmp_path, "-importkeystore", *source, *target)
    assert "kafka_unsupported" in dry_run(tmp_path, server, settings | passwords, client_authority=root)
    for key in passwords:
        assert f"check {key}" in dry_run(tmp_path, server, settings | passwords | {key: WRONG})
    assert "ssl.cipher.suites is not supported" in dry_run(tmp_path, server, settings | passwords | {"ssl.cipher.suites": WRONG})
