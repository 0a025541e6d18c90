use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::exchange::ClientFirst;
use crate::{Credential, Error, Exchange, Mechanism};

/// The test vector of RFC 7677, section 3.
const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

fn rfc_exchange() -> Exchange {
    Exchange {
        mechanism: Mechanism::Sha256,
        first: ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap(),
        server_nonce: "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0".to_owned(),
        salt: BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap(),
    }
}

#[test]
fn rfc_vector_selects_only_the_right_credential() {
    let exchange = rfc_exchange();
    assert_eq!(
        exchange.challenge(),
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    );
    let credentials = [("other", "pencil"), ("user", "pen"), ("user", "pencil")]
        .map(|(name, password)| Credential::with_salt(name, password, &exchange.salt));
    let found = exchange.finish(FINAL.as_bytes()).unwrap().verify(credentials.iter().enumerate());
    assert_eq!(found, Some((2, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned())));
}

#[test]
fn truncated_or_altered_proof_is_rejected() {
    let exchange = rfc_exchange();
    let credential = Credential::with_salt("user", "pencil", &exchange.salt);
    for at in 0..FINAL.len() {
        let mut altered = FINAL.as_bytes().to_vec();
        altered[at] ^= 1;
        for message in [&altered, &altered[..at]] {
            assert_eq!(
                exchange.finish(message).ok().and_then(|proof| proof.verify([(at, &credential)].into_iter())),
                None
            );
        }
    }
}

#[test]
fn unusable_first_message_is_explained() {
    for (message, expected) in [
        ("n,,n=a:b,r=x", None),
        ("y,a=a:b,n=a:b,r=x,tokenauth=false", None),
        ("n,,n=b,r=x", Some(Error::UserName)),
        ("p=tls-unique,,n=a:b,r=x", Some(Error::Unsupported)),
        ("n,a=a:c,n=a:b,r=x", Some(Error::Unsupported)),
        ("n,,m=mandatory,n=a:b,r=x", Some(Error::Malformed)),
        ("n,,n=a:b,r=", Some(Error::Malformed)),
        ("", Some(Error::Malformed)),
    ] {
        assert_eq!(Exchange::start(Mechanism::Sha512, message.as_bytes()).err(), expected, "{message}");
    }
}

#[test]
fn client_follows_the_rfc_vector_and_checks_the_nonce() {
    let mut client = crate::ClientExchange::new(Mechanism::Sha256, "user");
    let challenge = rfc_exchange().challenge();
    assert_eq!(client.respond(challenge.as_bytes(), "pencil"), Err(Error::Replayed));
    client.nonce = "rOprNGfwEbeRWgbNEkqO".to_owned();
    assert_eq!(client.respond(challenge.as_bytes(), "pencil").unwrap().0, FINAL);
    assert_eq!(client.respond(format!("{challenge}000").as_bytes(), "pencil"), Err(Error::Malformed));
}
