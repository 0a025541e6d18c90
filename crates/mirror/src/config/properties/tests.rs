#![expect(clippy::disallowed_methods, reason = "tests write their own files")]

use super::*;

const SECRET: &str = "s3cr3t";

fn load(bytes: &[u8]) -> Result<(Vec<String>, Security)> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("client.properties");
    std::fs::write(&file, bytes).unwrap();
    let bootstrap = Properties::read(&file)?.bootstrap()?;
    let security = Properties::read(&file)?.security(&bootstrap)?;
    Ok((bootstrap, security))
}

fn login(lines: &str) -> Result<Login> {
    let text = format!(
        "bootstrap.servers=b-1.c.kafka.eu-west-1.amazonaws.com:9098\nsecurity.protocol=SASL_SSL\n{lines}"
    );
    Ok(load(text.as_bytes())?.1.login.unwrap())
}

#[test]
fn file_is_read_as_editors_save_it() {
    let text = "bootstrap.servers = SASL_SSL://a:1, b:2\n# note\nacks=all\nsecurity.protocol: sasl_plaintext \n\
                sasl.mechanism=PLAIN\nsasl.jaas.config=x.PlainLoginModule required \\\n  username='me' \\\n  password='caf\\u00e9';\n";
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let with_mark = format!("\u{feff}{}", text.replace("\\u00e9", "é"));
    for bytes in [text.into(), text.replace('\n', "\r\n").into(), with_mark.into_bytes(), utf16] {
        let (bootstrap, Security { tls: None, login: Some(Login::Plain(found)) }) = load(&bytes).unwrap()
        else {
            unreachable!("it has another login")
        };
        assert_eq!(
            (bootstrap.join(" "), &*found.user, &*found.password),
            ("a:1 b:2".to_owned(), "me", "café")
        );
    }
}

#[test]
fn token_sources_of_kafka_strimzi_and_msk_are_recognised() {
    let handler = "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class=x.";
    for (lines, expected) in [
        (
            "sasl.mechanism=AWS_MSK_IAM\nsasl.client.callback.handler.class=x.IAMClientCallbackHandler"
                .to_owned(),
            "eu-west-1",
        ),
        (format!("{handler}IAMOAuthBearerLoginCallbackHandler\nsasl.jaas.config=M required;"), "eu-west-1"),
        (
            format!(
                "{handler}OAuthBearerLoginCallbackHandler\nsasl.oauthbearer.token.endpoint.url=https://t\n\
                 sasl.jaas.config=M required clientId='id' clientSecret='s' scope='k' extension_logicalCluster='c';"
            ),
            "https://t id s k logicalCluster",
        ),
        (
            format!(
                "{handler}JaasClientOauthLoginCallbackHandler\n\
                 sasl.jaas.config=M required oauth.client.id=id oauth.client.secret=s oauth.token.endpoint.uri=\"https://t\";"
            ),
            "https://t id s",
        ),
        (
            "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:///run/token".to_owned(),
            "/run/token",
        ),
    ] {
        let Login::Bearer { source, extensions } = login(&lines).unwrap() else { unreachable!("{lines}") };
        let mut words = match source {
            TokenSource::Msk { region } => vec![region],
            TokenSource::File(file) => vec![file.display().to_string()],
            TokenSource::Text(token) => vec![token],
            TokenSource::Endpoint { url, credentials, scope, .. } => {
                [url, credentials.user, credentials.password].into_iter().chain(scope).collect()
            }
        };
        words.extend(extensions.into_keys());
        assert_eq!(words.join(" "), expected);
    }
}

#[test]
fn unsupported_security_key_is_named_without_any_secret() {
    let plain =
        format!("sasl.mechanism=PLAIN\nsasl.jaas.config=M required username=me password=\"{SECRET}\"");
    for (lines, named) in [
        (format!("{plain};\nssl.cipher.suites={SECRET}"), "ssl.cipher.suites"),
        (format!("{plain};\nsasl.login.class={SECRET}"), "sasl.login.class"),
        (
            format!("{plain};\nsasl.client.callback.handler.class=my.Handler"),
            "sasl.client.callback.handler.class",
        ),
        (format!("{plain} tokenauth=true;"), "tokenauth"),
        (format!("{plain}{SECRET}=\"\";"), "malformed"),
        (format!("{plain}{SECRET}\";"), "malformed"),
        (format!("{plain};\nssl.keystore.key={SECRET}"), "ssl.keystore.key"),
        (format!("{plain};\nconfig.providers=env\nssl.key.password=${{env:{SECRET}}}"), "config provider"),
        (format!("sasl.jaas.config=M required keyTab=\"{SECRET}\";"), "Kerberos"),
    ] {
        let message = login(&lines).err().unwrap().to_string();
        assert!(message.contains(named) && !message.contains(SECRET), "{message}");
    }
}

#[test]
fn name_check_stays_on_for_the_system_roots() {
    let text = "bootstrap.servers=a:1\nsecurity.protocol=SSL\nssl.endpoint.identification.algorithm=\nsasl.unknown=1";
    assert!(matches!(load(text.as_bytes()).unwrap().1.tls.unwrap().trust, Trust::System));
}
