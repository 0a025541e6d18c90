//! The value of `sasl.jaas.config`: a login module, a control flag, and options.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// Returns the options of the one module. An error says what is wrong, and never quotes the text.
pub(super) fn options(text: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let mut chars = text.chars().peekable();
    word(&mut chars)?;
    if !FLAGS.contains(&word(&mut chars)?.to_ascii_lowercase().as_str()) {
        return Err("the login module must be followed by `required`");
    }
    let mut options = BTreeMap::new();
    loop {
        skip_spaces(&mut chars);
        if chars.next_if_eq(&';').is_some() || chars.peek().is_none() {
            break;
        }
        let name = word(&mut chars)?;
        skip_spaces(&mut chars);
        chars.next_if_eq(&'=').ok_or("an option lacks its `=`")?;
        options.insert(name, word(&mut chars)?);
    }
    skip_spaces(&mut chars);
    if chars.next().is_some() { Err("it has more than one login module") } else { Ok(options) }
}

fn skip_spaces(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|c| c.is_whitespace()).is_some() {}
}

/// A quoted or a bare word.
fn word(chars: &mut Peekable<Chars<'_>>) -> Result<String, &'static str> {
    const UNCLOSED: &str = "a quotation mark is not closed";
    skip_spaces(chars);
    let Some(quote) = chars.next_if(|c| matches!(c, '"' | '\'')) else {
        let bare = String::from_iter(std::iter::from_fn(|| {
            chars.next_if(|c| !c.is_whitespace() && !"=;\"'".contains(*c))
        }));
        return if bare.is_empty() { Err("a name or a value is missing") } else { Ok(bare) };
    };
    let mut word = String::new();
    loop {
        word.push(match chars.next().ok_or(UNCLOSED)? {
            c if c == quote => return Ok(word),
            '\\' => match chars.next().ok_or(UNCLOSED)? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                escaped => escaped,
            },
            c => c,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_may_be_bare_quoted_or_escaped() {
        let found =
            options(r#" a.b.Module REQUIRED user=me  password = "a;b=\"c\\" oauth.client.id='it"s' ; "#)
                .unwrap();
        let expected = [("oauth.client.id", "it\"s"), ("password", "a;b=\"c\\"), ("user", "me")];
        assert_eq!(
            Vec::from_iter(found.iter().map(|(name, value)| (name.as_str(), value.as_str()))),
            expected
        );
    }

    #[test]
    fn malformed_text_is_an_error() {
        for text in [
            "",
            "Module",
            "Module user=me;",
            "Module required a=\"b;",
            "Module required a b;",
            "A required; B required;",
        ] {
            assert!(options(text).is_err(), "{text}");
        }
    }
}
