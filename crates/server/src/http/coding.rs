//! Parses the `Content-Encoding` of a request and decompresses its body.

use std::io::{self, Read};

use axum::http::{HeaderMap, HeaderName, header};
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use flate2::{Decompress, FlushDecompress, Status};

use super::error::{HttpError, quote_truncated};

/// The supported content codings, as the value of an `Accept-Encoding` header.
pub(super) const SUPPORTED_CODINGS: &str = "gzip, deflate, zstd";
/// The minimum output space that is reserved for each inflate step, in bytes.
const INFLATE_STEP_BYTES: usize = 64 << 10;
/// The base-2 logarithm of the largest zstd window that a client may use: the 8 MiB of RFC 9659.
const MAX_ZSTD_WINDOW_LOG: u32 = 23;

/// The compression of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coding {
    Gzip,
    Deflate,
    Zstd,
}

/// Why a body could not be decompressed.
#[derive(Debug)]
pub(super) enum DecompressError {
    TooLarge,
    Corrupt(HttpError),
}

impl Coding {
    /// Returns the coding that the headers name. Fails if it is unsupported, or if they name more than one.
    pub(super) fn of(headers: &HeaderMap) -> Result<Option<Self>, HttpError> {
        let transfer_codings = named(headers, header::TRANSFER_ENCODING);
        if transfer_codings.split(',').any(|coding| !matches!(coding.trim(), "" | "identity" | "chunked")) {
            return Err(HttpError::invalid(format!(
                "unsupported Transfer-Encoding {}; only chunked is supported, so use Content-Encoding for \
                 compression",
                quote_truncated(&transfer_codings)
            )));
        }
        let named = named(headers, header::CONTENT_ENCODING);
        // Some clients put the charset here, which means no compression.
        let is_compression = |coding: &&str| !matches!(*coding, "" | "identity" | "utf-8" | "utf8");
        let mut codings = named.split(',').map(str::trim).filter(is_compression);
        match (codings.next(), codings.next()) {
            (None, _) => Ok(None),
            (Some("gzip" | "x-gzip"), None) => Ok(Some(Self::Gzip)),
            (Some("deflate"), None) => Ok(Some(Self::Deflate)),
            (Some("zstd"), None) => Ok(Some(Self::Zstd)),
            _ => Err(HttpError::invalid(format!(
                "unsupported Content-Encoding {}; use one of {SUPPORTED_CODINGS}, or send the body \
                 uncompressed",
                quote_truncated(&named)
            ))),
        }
    }

    /// Decompresses a whole body of at most `limit` decompressed bytes. Memory use is bounded by `limit` plus the decoder's window.
    pub(super) fn decompress(self, compressed: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
        let decompressed = match self {
            Self::Gzip => read(MultiGzDecoder::new(compressed), limit),
            Self::Deflate => inflate(compressed, limit),
            Self::Zstd => zstd::stream::read::Decoder::with_buffer(compressed).and_then(|mut decoder| {
                decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
                read(decoder, limit)
            }),
        };
        match decompressed {
            Ok(Some(decompressed)) => Ok(decompressed.into()),
            Ok(None) => Err(DecompressError::TooLarge),
            Err(error) => Err(DecompressError::Corrupt(HttpError::invalid(format!(
                "failed to decompress the body as {self:?} ({error}); check that it matches the \
                 Content-Encoding header"
            )))),
        }
    }
}

/// The comma-joined values of all headers called `name`, in lower case.
fn named(headers: &HeaderMap, name: HeaderName) -> String {
    let all: Vec<_> =
        headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
    all.join(",").to_ascii_lowercase()
}

/// Reads a decoder to its end. Returns `None` if it yields more than `limit` bytes.
fn read(decoder: impl Read, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let most = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
    let mut decompressed = Vec::new();
    decoder.take(most).read_to_end(&mut decompressed)?;
    Ok((decompressed.len() <= limit).then_some(decompressed))
}

/// Like [`read`], for the `deflate` coding. flate2's readers are not used, because they accept a truncated body and ignore trailing bytes.
fn inflate(compressed: &[u8], limit: usize) -> io::Result<Option<Vec<u8>>> {
    let mut inflater = Decompress::new(is_zlib(compressed));
    let mut decompressed = Vec::new();
    loop {
        let before = inflater.total_in();
        let had = decompressed.len();
        let rest = usize::try_from(before).ok().and_then(|at| compressed.get(at..)).unwrap_or_default();
        decompressed.reserve(INFLATE_STEP_BYTES);
        let status = inflater.decompress_vec(rest, &mut decompressed, FlushDecompress::None)?;
        if decompressed.len() > limit {
            return Ok(None);
        }
        let taken = inflater.total_in();
        if status == Status::StreamEnd {
            let is_all = usize::try_from(taken).is_ok_and(|taken| taken == compressed.len());
            return if is_all {
                Ok(Some(decompressed))
            } else {
                Err(io::Error::other("unexpected data after the end of the compressed stream"))
            };
        }
        if (taken, decompressed.len()) == (before, had) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Whether a body has the zlib header of RFC 1950. The `deflate` coding requires it, but some clients omit it.
fn is_zlib(compressed: &[u8]) -> bool {
    matches!(compressed, [first, second, ..] if first & 0x0f == 8 && u16::from_be_bytes([*first, *second]) % 31 == 0)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use flate2::Compression;
    use flate2::write::{DeflateEncoder, GzEncoder, ZlibEncoder};

    use super::*;

    fn of(values: &[&'static str]) -> Result<Option<Coding>, String> {
        let header = |value: &&'static str| (header::CONTENT_ENCODING, HeaderValue::from_static(value));
        let headers: Vec<_> = values.iter().map(header).collect();
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(name, value);
        }
        Coding::of(&map).map_err(|failure| failure.error.message)
    }

    #[test]
    fn unsupported_coding_is_rejected_by_name() {
        for (values, coding) in [
            (&[][..], None),
            (&["identity"], None),
            (&["UTF-8"], None),
            (&["gzip"], Some(Coding::Gzip)),
            (&["X-GZip"], Some(Coding::Gzip)),
            (&["identity", "deflate"], Some(Coding::Deflate)),
            (&["zstd, "], Some(Coding::Zstd)),
        ] {
            assert_eq!(of(values), Ok(coding), "{values:?}");
        }
        for (values, part) in
            [(&["br"][..], "\"br\""), (&["gzip, gzip"], "\"gzip, gzip\""), (&["gzip", "zstd"], "gzip,zstd")]
        {
            let message = of(values).unwrap_err();
            assert!(message.contains("Content-Encoding") && message.contains(part), "{message}");
            assert!(message.contains(SUPPORTED_CODINGS), "{message}");
        }
        for (coding, is_taken) in [("chunked", true), ("gzip, chunked", false)] {
            let headers =
                HeaderMap::from_iter([(header::TRANSFER_ENCODING, HeaderValue::from_static(coding))]);
            assert_eq!(Coding::of(&headers).is_ok(), is_taken, "{coding}");
        }
    }

    fn compressed(text: &[u8]) -> Vec<(Coding, Vec<u8>)> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::default());
        let mut deflate = DeflateEncoder::new(Vec::new(), Compression::default());
        for encoder in [&mut gzip as &mut dyn io::Write, &mut zlib, &mut deflate] {
            encoder.write_all(text).unwrap();
        }
        vec![
            (Coding::Gzip, gzip.finish().unwrap()),
            (Coding::Deflate, zlib.finish().unwrap()),
            (Coding::Deflate, deflate.finish().unwrap()),
            (Coding::Zstd, zstd::encode_all(text, 1).unwrap()),
        ]
    }

    #[test]
    fn body_decompresses_up_to_the_limit() {
        let text = b"a line\n".repeat(1000);
        for (coding, compressed) in compressed(&text) {
            assert_eq!(coding.decompress(&compressed, text.len()).unwrap(), text, "{coding:?}");
            assert!(
                matches!(coding.decompress(&compressed, text.len() - 1), Err(DecompressError::TooLarge)),
                "{coding:?}"
            );
        }
    }

    #[test]
    fn truncated_body_or_trailing_bytes_are_rejected() {
        let text = b"a line\n".repeat(1000);
        for (coding, compressed) in compressed(&text) {
            let cut = &compressed[..compressed.len() - 1];
            let longer = [&compressed[..], b"rest"].concat();
            for bytes in [cut, &longer, b"a line"] {
                let rejected = coding.decompress(bytes, 10_000);
                assert!(matches!(rejected, Err(DecompressError::Corrupt(_))), "{coding:?}: {rejected:?}");
            }
        }
    }

    /// Running `cat` on several compressed files produces such a body.
    #[test]
    fn concatenated_gzip_members_and_zstd_frames_are_one_body() {
        for (coding, compressed) in compressed(b"one\n") {
            if coding != Coding::Deflate {
                assert_eq!(
                    coding.decompress(&compressed.repeat(2), 100).unwrap(),
                    b"one\none\n"[..],
                    "{coding:?}"
                );
            }
        }
    }
}
