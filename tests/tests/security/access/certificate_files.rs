//! Keys and certificates as the usual tools write them. Each one works, or its error names the cause and the fix.

use std::process::Command;

use duramen_tests::{Pair, run, tool};

use super::tls::{trusting, with_certificate};
use super::*;

/// Shell functions that create `NAME.pem` and `NAME.key`.
const FUNCTIONS: &str = r#"
p256='ec -pkeyopt ec_paramgen_curve:P-256'
new() { local name=$1; shift; openssl req -x509 -nodes -subj "/CN=$name" -out "$name.pem" -keyout "$name.key" -newkey "$@"; }
leaf() { new "$@" -CA middle.pem -CAkey middle.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1; }
"#;

/// A directory with the certificates `root`, `middle` and `node`, each signed by the previous one.
struct Files(TempDir);

impl Files {
    fn new() -> Result<Self> {
        let files = Self(tempfile::tempdir()?);
        files.run("new root $p256; new middle $p256 -CA root.pem -CAkey root.key; leaf node $p256")?;
        Ok(files)
    }

    fn run(&self, script: &str) -> Result<String> {
        run(Command::new("bash").current_dir(&self.0).arg("-ec").arg(format!("{FUNCTIONS}{script}")))
            .context(script.to_owned())
    }

    /// Writes a valid chain and key to `tls.pem` and `tls.key`, and lets `script` replace them.
    fn prepare(&self, script: &str) -> Result<Pair> {
        self.run(&format!("cat node.pem middle.pem >tls.pem; cp node.key tls.key; {script}"))?;
        let path = |name| self.0.path().join(name).display().to_string();
        Ok(Pair { certificate: path("tls.pem"), key: path("tls.key") })
    }

    fn warnings(&self, script: &str) -> Result<String> {
        let Pair { certificate, key } = self.prepare(script)?;
        let line = format!("serve --validate --set listen.certificate={certificate} --set listen.key={key}");
        Tool::node()?.line(&line).fail(0, &[])
    }

    /// Checks that a client that trusts the file `ca` can connect.
    fn assert_works(&self, script: &str, ca: &str) -> Result<()> {
        let pair = self.prepare(script)?;
        let (_directory, node) = start_with_tokens(|settings| with_certificate(settings, "listen", &pair))
            .context(script.to_owned())?;
        trusting(&node, &self.0.path().join(ca))?
            .line("stream list")
            .succeed()
            .context(script.to_owned())
            .map(drop)
    }
}

#[test]
fn usual_certificate_and_key_files_work() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let files = Files::new()?;
    for script in [
        "{ head -c -1 node.pem; cat middle.pem; } >tls.pem",
        r"for file in node middle; do printf '\xef\xbb\xbf'; cat $file.pem; done >tls.pem",
        "cat root.pem middle.pem node.pem >tls.pem",
        "cat node.pem middle.pem | iconv -t UTF-16 >tls.pem; iconv -t UTF-16 node.key >tls.key",
        "{ openssl ecparam -name prime256v1; openssl ec -no_public -in node.key; } >tls.key",
        // cert-manager's default is a PKCS#1 key.
        "leaf rsa rsa:2048; cat rsa.pem middle.pem >tls.pem; openssl rsa -traditional -in rsa.key -out tls.key",
        // A .pfx from Windows adds a key usage attribute to the key.
        "openssl pkcs12 -export -keyex -in rsa.pem -inkey rsa.key -certfile middle.pem -passout pass:x |
         openssl pkcs12 -nodes -passin pass:x | tee tls.key >tls.pem",
    ] {
        files.assert_works(script, "root.pem")?;
    }
    let der = "openssl x509 -in node.pem -outform DER -out tls.pem; openssl pkey -in node.key -outform DER -out tls.key";
    files.assert_works(der, "middle.pem")?;
    files.assert_works("new other $p256; { head -c -1 other.pem; cat root.pem; } >both.pem", "both.pem")
}

#[test]
fn unusable_files_are_reported_with_cause_and_fix() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let files = Files::new()?;
    assert_eq!(files.warnings(":")?, "");
    for (script, fact) in [
        ("truncate -s -40 tls.pem", "block 2"),
        ("openssl pkey -in node.key -aes256 -passout pass:1234 -out tls.key", "openssl pkey"),
        ("openssl ec -in node.key -aes256 -passout pass:1234 -out tls.key", "openssl pkey"),
        (
            "openssl pkcs12 -export -in node.pem -inkey node.key -passout pass:x -out tls.pem",
            "openssl pkcs12",
        ),
        (
            "openssl pkcs12 -export -in node.pem -inkey node.key -passout pass:x -out tls.key",
            "openssl pkcs12",
        ),
        (
            "openssl crl2pkcs7 -nocrl -certfile node.pem -outform DER -out tls.pem",
            "pkcs7 -print_certs -inform DER",
        ),
        ("openssl crl2pkcs7 -nocrl -certfile node.pem | sed s/PKCS7/CERTIFICATE/ >tls.pem", "-inform PEM"),
        ("openssl x509 -in root.pem -trustout >>tls.pem", "TRUSTED CERTIFICATE"),
        ("base64 node.pem >tls.pem", "base64 -d"),
        ("openssl req -new -key node.key -subj /CN=x >tls.pem", "CERTIFICATE REQUEST"),
        ("openssl pkey -in node.key -pubout >>tls.pem", "PUBLIC KEY"),
        ("cat root.key >>tls.key", "several"),
        ("cp root.key tls.key", "match"),
        ("leaf tls rsa:1024", "1024 bits"),
        ("leaf tls rsa-pss", "RSA-PSS"),
        ("leaf tls ec -pkeyopt ec_paramgen_curve:P-521", "P-521"),
        ("new tls $p256", "subjectAltName"),
        (
            "openssl req -new -key node.key -subj /CN=x | openssl x509 -req -key node.key >tls.pem",
            "subjectAltName",
        ),
        ("truncate -s 1G tls.pem", "8 MiB"),
    ] {
        let warnings = files.warnings(script)?;
        assert!(warnings.contains(fact), "{script}: {warnings}");
    }
    Ok(())
}

#[test]
fn keytool_keystore_works_after_the_advised_conversion() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let (Some(_), files) = (tool("keytool")?, Files::new()?) else { return Ok(()) };
    let generate = "keytool -genkeypair -keyalg EC -dname CN=node -ext san=ip:127.0.0.1 -storetype JKS -keystore node.jks \
                    -storepass secret -keypass secret; cp node.jks tls.pem";
    assert!(files.warnings(generate)?.contains("keytool -importkeystore"));
    let convert = "keytool -importkeystore -srckeystore node.jks -destkeystore out.p12 -srcstorepass secret -deststorepass secret
                   openssl pkcs12 -nodes -in out.p12 -passin pass:secret | tee tls.key >tls.pem";
    files.assert_works(convert, "tls.pem")
}

#[test]
fn expired_certificate_degrades_health_until_it_is_renewed() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let files = Files::new()?;
    let expire = "openssl x509 -in node.pem -key node.key -days 0 >tls.pem";
    assert!(files.warnings(expire)?.contains("expired"));
    let pair = files.prepare(expire)?;
    let (_directory, mut node) = start_with_tokens(|settings| with_certificate(settings, "listen", &pair))?;
    node.process()
        .wait_for_line(Deadline::after(WAIT_TIMEOUT), |line| line.contains("expired").then_some(()))?;
    let health = trusting(&node, pair.certificate.as_ref())?.line("health --json");
    let report: Value = serde_json::from_str(&health.run()?.stdout)?;
    assert_eq!(report["condition"], "degraded");
    assert!(
        report["checks"].as_array().into_iter().flatten().any(|check| check["name"] == "certificate"),
        "{report}"
    );
    files.prepare(":")?;
    node.process().signal(Signal::HangUp)?;
    eventually(|| health.succeed()).map(drop)
}

#[test]
fn ctl_finds_tls_settings_in_the_environment_file() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let files = Files::new()?;
    let pair = files.prepare(":")?;
    let (_directory, node) = start_with_tokens(|settings| with_certificate(settings, "listen", &pair))?;
    let config = files.0.path().join("duramen.toml");
    std::fs::write(&config, "")?;
    let variables = format!(
        "DURAMEN_LISTEN__CERTIFICATE='{}'\nDURAMEN_NODE__DATA={}\n",
        pair.certificate,
        node.data().display()
    );
    std::fs::write(config.with_extension("env"), variables)?;
    let ctl = trusting(&node, "".as_ref())?.variable("DURAMEN_TOKEN", "");
    ctl.variable("DURAMEN_CONFIG", &config.display().to_string()).line("status").succeed().map(drop)
}
