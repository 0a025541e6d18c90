#!/usr/bin/env python3
"""Decrypts a directory archive into a plain one.

An independent reader, written from docs/internals/format alone. It doesn't support KMS keys.

    decrypt.py ARCHIVE KEY_OR_RECOVERY_FILE OUTPUT
"""

import base64
import codecs
import json
import re
import struct
import sys
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import UUID

from cryptography.cobblestone import Cobblestone256Decryptor
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.hashes import SHA512
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

# Plain objects, and the temporary files of interrupted writes.
SKIPPED = re.compile(r"archive\.json|pending\.json|(_keys|checks)/.*|.*#\d+")


def expand(key: bytes, info: bytes, length: int) -> bytes:
    return HKDFExpand(SHA512(), length, info).derive(key)


def decrypt(key: bytes, context: bytes, message: bytes) -> bytes:
    decryptor = Cobblestone256Decryptor(key, context)
    return decryptor.update(message) + decryptor.finalize()


def envelope(kind: str, version: int, body: bytes) -> bytes:
    header = f'"format":"{kind}","version":{version},"crc32":"{zlib.crc32(body):08x}"'
    return b'{%b,"body":%b}\n' % (header.encode(), body)


def read_body(path: Path, kind: str, version: int) -> dict[str, Any]:
    stored = path.read_bytes()
    body = stored.partition(b'"body":')[2].removesuffix(b"}\n")
    if stored != envelope(kind, version, body):
        raise ValueError(f"{path} is not an intact {kind} object of version {version}")
    return dict(json.loads(body))


def candidate_keys(archive: Path, archive_id: bytes, secret: bytes) -> Iterator[bytes]:
    """Yields the key in a recovery file, or each key that a key file unwraps."""
    if len(secret) == 32 and not re.fullmatch(rb"[\s -~]*", secret):
        file_key = secret
    else:
        utf16 = secret.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        text = secret.decode("utf-16" if utf16 else "utf-8-sig").strip()
        if text.startswith("{"):
            recovery = json.loads(text)
            if (recovery["format"], recovery["version"]) != ("duramen-recovery-key", 1):
                raise ValueError("unsupported recovery file")
            yield bytes.fromhex(recovery["archive_key"])
            return
        file_key = bytes.fromhex(text) if len(text) == 64 else base64.b64decode(text)

    name = "key-file:" + expand(file_key, b"duramen key fingerprint", 8).hex()
    for path in sorted(archive.glob("_keys/*")):
        with suppress(InvalidTag, KeyError, ValueError):
            wrapping = read_body(path, "duramen-key", 1)
            if wrapping["key"] == name:
                wrapped = base64.b64decode(wrapping["wrapped"], validate=True)
                yield decrypt(file_key, b"duramen key wrapping" + archive_id, wrapped)


def decrypt_archive(archive: Path, key_file: Path, output: Path) -> None:
    identity = read_body(archive / "archive.json", "duramen-archive", 2)
    if identity.pop("encryption") != "cobblestone-256":
        raise ValueError("unsupported encryption")
    key_id = bytes.fromhex(identity.pop("key_id"))
    archive_id = UUID(identity["archive"]).bytes
    numbers = struct.pack("<HQ", identity["shards"], identity["created"])
    for key in candidate_keys(archive, archive_id, key_file.read_bytes()):
        if expand(key, b"duramen key id" + archive_id + numbers, 16) == key_id:
            break
    else:
        raise ValueError(f"{key_file} doesn't open this archive")

    output.mkdir(parents=True, exist_ok=True)
    if any(output.iterdir()):
        raise ValueError(f"{output} is not empty")
    for path in sorted(archive.rglob("*")):
        name = path.relative_to(archive).as_posix()
        if path.is_dir() or SKIPPED.fullmatch(name):
            continue
        try:
            plaintext = decrypt(key, archive_id + name.encode(), path.read_bytes())
        except InvalidTag:
            raise ValueError(f"{name} is corrupt") from None
        (output / name).parent.mkdir(parents=True, exist_ok=True)
        (output / name).write_bytes(plaintext)

    # Written last, so that incomplete output is not an archive.
    body = json.dumps(identity, separators=(",", ":")).encode()
    (output / "archive.json").write_bytes(envelope("duramen-archive", 1, body))


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: decrypt.py ARCHIVE KEY_OR_RECOVERY_FILE OUTPUT")
    try:
        decrypt_archive(*map(Path, sys.argv[1:]))
    except (OSError, ValueError) as error:
        sys.exit(f"error: {error}")
