//! Reads the fields of a certificate.

use x509_cert::Certificate;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Encode as _, Error, Tag, TagNumber, Tagged as _};
use x509_cert::ext::Extension;

const EXTENSIONS_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

/// Parses a certificate, and leaves out the extensions that the parser can't represent, such as those with a UUID as their OID.
///
/// The result is only for reading. Its signature may not match, so verify the original bytes.
#[doc(hidden)]
pub fn certificate_fields(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::from_der(der).or_else(|_| Certificate::from_der(&without_unreadable_extensions(der)?))
}

fn without_unreadable_extensions(der: &[u8]) -> Result<Vec<u8>, Error> {
    let missing = || Tag::Sequence.length_error();
    let mut parts = Vec::<AnyRef<'_>>::from_der(der)?;
    let signed = parts.first_mut().ok_or_else(missing)?;
    let mut fields: Vec<AnyRef<'_>> = signed.decode_as()?;
    let field = fields.iter_mut().find(|field| field.tag() == EXTENSIONS_TAG).ok_or_else(missing)?;
    let mut extensions = Vec::<AnyRef<'_>>::from_der(field.value())?;
    extensions.retain(|extension| extension.decode_as::<Extension>().is_ok());

    let extensions = extensions.to_der()?;
    *field = AnyRef::new(EXTENSIONS_TAG, &extensions)?;
    let fields = fields.to_der()?;
    *signed = AnyRef::from_der(&fields)?;
    parts.to_der()
}
