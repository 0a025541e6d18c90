//! Compiles the `.proto` files in process with `protox`, so `protoc` is not needed. The generated code is committed, because building the
//! compiler would slow down every first `cargo build`.

#![expect(clippy::disallowed_methods, reason = "it writes files that are committed, not data")]

use std::path::Path;

const FILES: [&str; 3] =
    ["proto/duramen/v1/error.proto", "proto/duramen/v1/types.proto", "proto/duramen/v1/log.proto"];

fn generate(into: &Path) {
    let mut compiler = protox::Compiler::new(["proto"]).unwrap();
    compiler.include_source_info(true).include_imports(true).open_files(FILES).unwrap();
    std::fs::write(into.join("duramen.v1.bin"), compiler.encode_file_descriptor_set()).unwrap();
    tonic_prost_build::configure()
        .out_dir(into)
        .bytes(".")
        .extern_path(".duramen.v1.Records", "crate::v1::Records")
        .emit_rerun_if_changed(false)
        // A node does its own framing for the streaming calls, and serves them outside the generated trait.
        .generate_default_stubs(true)
        .compile_fds(compiler.file_descriptor_set())
        .unwrap();
}

#[test]
fn generated_code_matches_the_proto_files() {
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/generated");
    if std::env::var_os("DURAMEN_REGENERATE_PROTO").is_some_and(|value| value == "1") {
        generate(&committed);
        return;
    }
    let fresh = tempfile::tempdir().unwrap();
    generate(fresh.path());
    let names = |directory: &Path| {
        let files = std::fs::read_dir(directory).unwrap();
        let mut names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(&committed), names(fresh.path()));
    for name in names(&committed) {
        assert!(
            std::fs::read(committed.join(&name)).unwrap() == std::fs::read(fresh.path().join(&name)).unwrap(),
            "{} is out of date: run `DURAMEN_REGENERATE_PROTO=1 cargo test -p duramen-proto`, and commit it",
            name.display()
        );
    }
}
