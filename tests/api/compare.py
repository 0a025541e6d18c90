"""Compares two directories of rustdoc JSON, and prints what a user of the first would miss: `compare.py OLD NEW ALLOWED`.

cargo-semver-checks compares no types, and doesn't follow an item that is re-exported from another crate. This does both.
Types in signatures are compared by their names, because their modules may move.
"""

import gc
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# An item with the crate that defines it.
Found = tuple[Json, Json]
# The compiler derives these from private fields, and programs hardly rely on them.
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe"}


def kind_of(item: Json) -> tuple[str, Any]:
    kind, inner = next(iter(item["inner"].items()))
    return kind, inner


def items(crate: Json, ids: list[int]) -> list[Json]:
    return [crate["index"][str(number)] for number in ids if str(number) in crate["index"]]


def render(crate: Json, value: Any) -> str:
    """A type or a signature as text, without the ids that differ between builds."""
    if isinstance(value, list):
        return ", ".join(render(crate, part) for part in value)
    if not isinstance(value, dict):
        return str(value)
    if "path" in value and "id" in value:
        name = crate["paths"].get(str(value["id"]), {"path": value["path"].split("::")})["path"][-1]
        return f"{name}<{render(crate, value['args'])}>" if value["args"] else str(name)
    return " ".join(f"{key}({text})" for key, part in value.items() if part and (text := render(crate, part)))


class Workspace:
    def __init__(self, directory: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in sorted(directory.glob("*.json"))}
        self.by_path = {
            (summary["kind"], *summary["path"]): (crate, crate["index"][number])
            for crate in self.crates.values()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and number in crate["index"]
        }

    def api(self) -> dict[str, str]:
        """The signature of everything public, by its kind and path."""
        roots = ((name, crate, crate["index"][str(crate["root"])]) for name, crate in self.crates.items())
        return dict(fact for root in roots for fact in self.describe(*root))

    def resolve(self, crate: Json, number: int) -> Found | None:
        if str(number) in crate["index"] and crate["index"][str(number)]["crate_id"] == 0:
            return crate, crate["index"][str(number)]
        summary = crate["paths"].get(str(number))
        return self.by_path.get((summary["kind"], *summary["path"])) if summary else None

    def members(self, crate: Json, module: Json) -> Iterator[tuple[str, Found]]:
        for item in items(crate, module.get("items", [])):
            kind, inner = kind_of(item)
            if item["visibility"] != "public":
                continue
            if kind != "use":
                yield item["name"], (crate, item)
            elif (target := self.resolve(crate, inner["id"])) and inner["is_glob"]:
                yield from self.members(target[0], kind_of(target[1])[1])
            else:
                yield inner["name"], target or (crate, item)

    def describe(self, path: str, crate: Json, item: Json) -> Iterator[tuple[str, str]]:
        kind, inner = kind_of(item)
        signature = ""
        if kind == "module":
            for name, found in self.members(crate, inner):
                yield from self.describe(f"{path}::{name}", *found)
        elif kind == "function":
            inputs = [argument for _, argument in inner["sig"]["inputs"]]
            # An `impl Trait` argument is listed as a parameter too, under its spelling in the source.
            params = [param for param in inner["generics"]["params"] if not param["name"].startswith("impl ")]
            parts = inner["header"] | inner["sig"] | inner["generics"]
            signature = render(crate, parts | {"inputs": inputs, "params": params, "is_const": False})
            if inner["header"]["is_const"]:
                yield f"const {path}", ""
        elif kind in ("struct", "enum", "variant"):
            signature = render(crate, inner.get("generics", {}))
            yield from self.describe_type(path, crate, item)
        elif kind == "trait":
            methods = items(crate, inner["items"])
            required = sorted(method["name"] for method in methods if kind_of(method)[1].get("has_body") is False)
            signature = render(crate, [inner["generics"], inner["bounds"], required])
            for method in methods:
                yield from self.describe(f"{path}::{method['name']}", crate, method)
        elif kind == "struct_field":
            signature = render(crate, inner)
        elif isinstance(inner, dict) and "type" in inner:
            signature = render(crate, inner["type"])
        yield f"{kind} {path}", signature

    def describe_type(self, path: str, crate: Json, item: Json) -> Iterator[tuple[str, str]]:
        kind, inner = kind_of(item)
        ids = inner.get("variants", [])
        if isinstance(inner.get("kind"), dict):
            (shape,) = inner["kind"].values()
            ids = shape["fields"] if isinstance(shape, dict) else shape
        parts = [part for part in items(crate, ids) if kind != "struct" or part["visibility"] == "public"]
        if len(parts) == len(ids) and "non_exhaustive" not in item["attrs"]:
            yield f"exhaustive {path}", ", ".join(sorted(part["name"] for part in parts))
        for block in (found["inner"]["impl"] for found in items(crate, inner.get("impls", []))):
            if not block["trait"]:
                parts += [method for method in items(crate, block["items"]) if method["visibility"] == "public"]
            elif not block["blanket_impl"] and not block["is_negative"] and (trait := render(crate, block["trait"])) not in IGNORED_TRAITS:
                yield f"impl {trait} for {path}", ""
        for part in parts:
            yield from self.describe(f"{path}::{part['name']}", crate, part)


def main() -> None:
    # The collector would scan the millions of JSON objects again and again.
    gc.disable()
    old, new = (Workspace(Path(directory)).api() for directory in sys.argv[1:3])
    allowed = {line for line in Path(sys.argv[3]).read_text().splitlines() if line and not line.startswith("#")}
    changed = {key for key, signature in old.items() if new.get(key) != signature}
    for key in sorted(changed - allowed):
        print(f"error: {key}\n  released: {old[key]}\n  now: {new.get(key, '(missing)')}")
    for key in sorted(allowed - changed):
        print(f"error: {key} is unchanged; remove it from {sys.argv[3]}")
    print(f"compared {len(old)} public items, of which {len(changed)} have changed")
    sys.exit(changed != allowed or not old)


if __name__ == "__main__":
    main()
