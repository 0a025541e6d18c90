"""Readable keys and values in `read`, searches and the HTTP API."""

import json
import ssl
from base64 import b64encode

import pytest
import trustme
from librdkafka import new_producer
from node import Node
from processes import DEADLINE_SECONDS, CommandError, wait_for
from registry import AVRO, GUID, JSON, PROTOBUF, STRING, UNKNOWN, Registry, avro_order, framed

GOOD = [
    {"partition": 7, "key": framed(STRING, b"\x06ada"), "value": avro_order("lamp\x1b[2J\x9b", 7)},
    {"partition": 0, "key": {"base64": b64encode((10**12).to_bytes(8)).decode()}, "value": framed(PROTOBUF, b"\0\x0a\x02\x08\x07")},
    {"partition": 99, "key": "text", "value": framed(JSON, b'{"cents":7,\n"id":123456789012345678901}')},
    {"partition": 7, "key": "\0\0\0*"},
]
TEXTS = [
    {"item": {"name": "lamp\x1b[2J\x9b", "price": {"cents": 7}}},
    {"price": {"cents": 7}},
    {"cents": 7, "id": 123456789012345678901},
    None,
]
BAD = [
    {"partition": 41, "value": "no prefix"},
    {"partition": 3, "value": framed(AVRO, b"\x7e")},
    {"partition": 5, "value": framed(UNKNOWN, b"x")},
]


def create(node, topic, records, *options):
    node.ctl("topic", "create", topic, "--partitions=100", *options)
    for record in records:
        node.ctl("append", topic, "--import", *options, stdin=json.dumps(record))


def partitions(node, *arguments):
    return [record["partition"] for record in node.ctl_json("search", *arguments)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Its registry requires TLS and a password."""
    directory, authority, registry = tmp_path_factory.mktemp("decoding"), trustme.CA(), Registry("user:pass:word")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(directory / "ca.pem")
    (directory / "login").write_text("user:pass:word\r\n", "utf-16")
    registry.socket = context.wrap_socket(registry.socket, server_side=True)
    settings = {"url": registry.url.replace("http", "https"), "ca": directory / "ca.pem", "credentials_file": directory / "login"}
    with registry, Node(directory, {f"schema_registry.{key}": value for key, value in settings.items()}) as started:
        create(started, "good", GOOD)
        yield started


def test_read_decodes_only_on_request(node):
    records = node.ctl_json("read", "good", "--all-partitions", "--decode")
    assert [record.get("decoded_value") for record in records] == TEXTS
    assert [record.get("decoded_key") for record in records] == ["ada", 10**12, None, 42]
    assert "cents" not in node.ctl("read", "good", "--json") + node.admin("/v1/tenants/default/streams/good/records")
    assert node.ctl("read", "good", "--decode", "--format=value") == '{"price":{"cents":7}}\n'
    assert node.ctl("read", "good", "--decode", "--partition=7", "--from=1").split("\t")[::2] == ["1", "42"]
    assert not {"\x1b", "\x9b"} & set(node.ctl("search", "good", "--decode"))


def test_conditions_apply_to_the_decoded_text(node):
    assert partitions(node, "good", '--contains="cents":7') == [99]
    for condition, expected in (
        ('--contains="cents":7', [7, 0, 99]),
        ("--regex=^.{2}price", [0]),
        ("--key=ada", [7]),
        (f"--key={10**12}", [0]),
    ):
        assert partitions(node, "good", "--decode", condition) == expected


def test_undecodable_values_are_found_with_their_reasons(node, topic):
    create(node, topic, GOOD + BAD)
    found = node.ctl_json("search", topic, "--undecodable")
    assert [(record["partition"], "value_error" in record) for record in found] == [(41, False), (3, True), (5, True)]
    assert found[2]["value_error"] in node.ctl("read", topic, "--partition=5", "--decode")
    assert partitions(node, topic, "--decode", "--contains=cents", "-n1") == [7]
    with pytest.raises(CommandError, match=r"not_decoded.*partition 3"):
        partitions(node, topic, "--decode", "--contains=cents")


def test_other_tenants_learn_no_schema(node):
    node.ctl("tenant", "create", "other")
    create(node, "good", GOOD[1:2], "--tenant=other")
    assert "value_error" in node.ctl_json("read", "good", "--decode", "--tenant=other")[0]


def test_pages_of_large_texts_have_no_gaps(node, topic):
    # Each of these 262,144 bytes takes six in the text.
    node.ctl("append", topic, "--import", stdin=f"{json.dumps({'value': framed(STRING, bytes([128, 128, 32]) + bytes(1 << 18))})}\n" * 3)
    oldest = json.loads(node.admin(f"/v1/tenants/default/streams/{topic}/records?decode=true"))
    newest = json.loads(node.admin(f"/v1/tenants/default/topics/{topic}/newest?decode=true"))
    assert ([record["offset"] for record in oldest["records"]], oldest["next_offset"]) == ([0, 1], 2)
    assert ([record["offset"] for record in newest["records"]], newest["has_older"]) == ([1, 2], True)


def test_hanging_registry_blocks_nothing_and_hides_no_match(tmp_path):
    with Registry() as registry, Node(tmp_path, {"schema_registry.url": registry.url}) as node:
        registry.running.clear()
        create(node, "t", GOOD)
        assert registry.requests == []
        records = node.ctl_json("read", "t", "--all-partitions", "--decode")
        assert ["value_error" in record for record in records] == [True, True, False, False]
        assert len(registry.requests) == 1
        for condition in "--contains=cents", "--key=ada", "--undecodable":
            with pytest.raises(CommandError, match=r'(?s)"just_before":null.*not_decoded'):
                partitions(node, "t", "--decode", condition)
        registry.running.set()
        wait_for("the registry to be used again", lambda: "cents" in node.ctl("read", "t", "--decode"))


def test_search_without_a_registry_does_not_guess(tmp_path):
    with Node(tmp_path) as node:
        create(node, "t", [{"key": framed(STRING, b"\x04ab"), "value": framed(AVRO, b"{}")}])
        assert "key_error" in node.ctl_json("read", "t", "--decode")[0]
        for condition in "--key=ab", "--undecodable":
            with pytest.raises(CommandError, match="not_decoded"):
                partitions(node, "t", "--decode", condition)
        create(node, "tombstones", [{"key": framed(AVRO, b"\xf4\x9c\x01")}])
        assert partitions(node, "tombstones", "--decode", "--key=10043") == []
        with pytest.raises(CommandError, match="not_decoded"):
            partitions(node, "tombstones", "--decode", "--key=10042")


def test_integer_keys_cause_few_registry_requests(tmp_path):
    with Registry() as registry, Node(tmp_path, {"schema_registry.url": registry.url}) as node:
        keys = [number << 48 for number in range(1, 200)]
        node.ctl(
            "append", "t", "--import", stdin="\n".join(json.dumps({"key": {"base64": b64encode(key.to_bytes(8)).decode()}}) for key in keys)
        )
        assert [record["decoded_key"] for record in node.ctl_json("read", "t", "--decode")] == keys
        assert registry.requests == []
        create(
            node, "mixed", [{"key": framed(schema, b"\x04ab" if schema == STRING else b"\0\0\0")} for schema in (1001, 1002, 1003, STRING)]
        )
        assert (partitions(node, "mixed", "--decode", f"--key={10**12}"), registry.requests) == ([], [])
        assert partitions(node, "mixed", "--decode", "--key=ab") == [0]


def test_headers_can_name_the_schemas(node):
    def named(guid):
        return [("__key_schema_id", b"\0" + STRING.to_bytes(4)), ("__value_schema_id", b"\1" + guid + b"\2\2")]

    with new_producer(node.kafka, {}) as producer:
        producer.produce("headers", b"\x08\x07", b"\x06ada", headers=named(GUID.bytes))
        producer.produce("unknown-guid", b"\x08\x07", headers=named(bytes(16)))
        assert producer.flush(DEADLINE_SECONDS) == 0
    assert partitions(node, "headers", "--decode", "--key=ada", '--contains="cents":7') == [0]
    assert partitions(node, "headers", "--undecodable") == []
    for path in "streams/headers/records", "topics/headers/newest":
        [record] = json.loads(node.admin(f"/v1/tenants/default/{path}?decode=true"))["records"]
        assert (record["decoded_key"]["json"], record["decoded_value"]["json"]) == ('"ada"', '{"cents":7}')
    with pytest.raises(CommandError, match="not_decoded"):
        partitions(node, "unknown-guid", "--decode", "--contains=cents")


def test_unicode_escapes_match_their_characters(node):
    value = json.dumps({"city": "Zürich"})
    create(node, "escapes", [{"partition": 1, "value": value}, {"partition": 2, "value": framed(JSON, value.encode())}])
    for condition in "--contains=Zürich", "--regex=(?i)ZÜRICH", r"--contains=Z\u00fc":
        assert partitions(node, "escapes", "--decode", condition) == [1, 2]
