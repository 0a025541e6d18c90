//! Recognises a server's rejection of the client certificate.

use rustls::AlertDescription as Alert;

/// Whether an error is the peer's alert that it rejects a certificate. In TLS 1.3, such an alert arrives after the client has sent its
/// first request, which the server has not read.
///
/// It takes the error's text, because the HTTP/2 library keeps nothing else.
pub fn is_certificate_alert(reason: &str) -> bool {
    let alerts = [
        Alert::BadCertificate,
        Alert::CertificateExpired,
        Alert::CertificateUnknown,
        Alert::DecryptError,
        Alert::UnknownCA,
        Alert::UnsupportedCertificate,
    ];
    alerts.into_iter().any(|alert| reason.contains(&rustls::Error::AlertReceived(alert).to_string()))
}
