//! Finds the commit and the optimisation level of this build.
//!
//! The commit is `DURAMEN_COMMIT` if that is set, for builds without Git such as a container's. Otherwise it is the checkout's
//! `HEAD`, or "unknown".

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=DURAMEN_COMMIT");
    let given = std::env::var("DURAMEN_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.unwrap_or_else(commit_of_checkout);
    let is_optimised = env::var("OPT_LEVEL").as_deref() != Ok("0");
    let remark = if is_optimised { "" } else { ", unoptimised" };
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    println!("cargo::rustc-env=DURAMEN_BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=DURAMEN_BUILD_VERSION={version} ({commit}{remark})");
    println!("cargo::rustc-check-cfg=cfg(optimised)");
    if is_optimised {
        println!("cargo::rustc-cfg=optimised");
    }
}

fn commit_of_checkout() -> String {
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    if env::var("PROFILE").as_deref() != Ok("release") {
        // A commit doesn't trigger a debug rebuild, so the binary may be newer than the commit that it names.
        return format!("{commit}-debug");
    }
    // The reflog changes with every commit and every change of branch.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists())
    {
        println!("cargo::rerun-if-changed={log}");
    }
    commit
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}
