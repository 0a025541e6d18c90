use proptest::prelude::*;

use super::*;

#[test]
fn invalid_names_are_rejected_with_the_reason() {
    for (name, part) in [
        ("", "empty"),
        ("a/b", "'/'"),
        ("a~b", "system"),
        ("a\0b", "'\\0'"),
        ("a b", "' '"),
        ("..", "reserved"),
        ("ä", "'ä'"),
    ] {
        let message = StreamName::parse(name).unwrap_err().to_string();
        assert!(message.contains(part), "{name:?} gave {message}");
    }
    assert!(StreamName::parse(&"x".repeat(250)).unwrap_err().to_string().contains("249"));
    assert!(StreamName::parse(&"x".repeat(249)).is_ok());
    assert!(StreamName::parse("...").is_ok());
    assert!(TenantName::parse("Default").is_err());
    assert!(TenantName::parse(&"x".repeat(64)).is_err());
    assert!(CursorName::parse("späße und mehr").is_ok());
    assert!(CursorName::parse("a\nb").is_err());
    assert!(CursorName::parse(&"ä".repeat(128)).unwrap_err().to_string().contains("256"));
    assert!(FencingToken::parse(&"x".repeat(65)).is_err());
    assert!(BranchName::parse("holds").is_err());
    assert!(BranchName::parse("hold").is_ok());
}

#[test]
fn system_name_is_user_name_plus_known_suffix() {
    for name in ["a~rescued", "a~0", "a~4294967295", "a~17~rescued", "...~3"] {
        let parsed = StreamName::parse(name).unwrap();
        assert!(parsed.is_system(), "{name}");
        assert_eq!(parsed.as_str(), name);
    }
    for name in [
        "~rescued",
        "~0",
        "a~",
        "~",
        "a~~1",
        "a~b",
        "a~Rescued",
        "a~rescued~rescued",
        "a~rescued~1",
        "a~01",
        "a~+1",
        "a~4294967296",
        "a~1~2",
        "a~1~",
        "..~rescued",
        "a/b~rescued",
        "a~rescued ",
    ] {
        assert!(StreamName::parse(name).is_err(), "{name}");
    }
    let longest = format!("{}~4294967295~rescued", "x".repeat(249));
    assert!(StreamName::parse(&longest).is_ok());
    assert!(StreamName::parse(&format!("x{longest}")).is_err());
    assert!(!StreamName::parse("rescued").unwrap().is_system());
    assert!(RestorePointName::parse("a~rescued").is_err());
}

#[test]
fn rescued_stream_is_in_the_same_shard_as_its_origin() {
    let tenant = TenantName::parse("default").unwrap();
    for name in ["a", "orders", "orders~7"] {
        let stream = StreamName::parse(name).unwrap();
        let rescued = stream.rescued().unwrap();
        assert_eq!(rescued.as_str(), format!("{name}~rescued"));
        assert_eq!(StreamName::parse(rescued.as_str()).as_ref(), Ok(&rescued));
        assert_eq!(rescued.rescued(), None, "it is not rescued into yet another one");
        for shards in [1, 8, 256] {
            assert_eq!(shard_of(&tenant, &rescued, shards), shard_of(&tenant, &stream, shards));
        }
    }
    let partition = |name| shard_of(&tenant, &StreamName::parse(name).unwrap(), 256).get();
    assert_eq!(["orders", "orders~1", "orders~2", "orders~256"].map(partition), [11, 12, 13, 11]);
    assert_eq!(partition("orders~0"), 225, "reserved streams must stay in their shards");
}

#[test]
fn error_truncates_long_name() {
    let message = StreamName::parse(&"ä".repeat(1 << 20)).unwrap_err().to_string();
    assert!(message.len() < 300, "{} bytes", message.len());
    assert!(message.contains("2097152"), "{message}");
}

#[test]
fn shard_assignment_is_stable() {
    let shard = |tenant: &str, name: &str, shards| {
        shard_of(&TenantName::parse(tenant).unwrap(), &StreamName::parse(name).unwrap(), shards).get()
    };
    // These values must never change, or existing clusters would look for their streams in the wrong shards.
    for (tenant, name, of_8, of_256) in [
        ("default", "ci", 1, 9),
        ("default", "us", 2, 202),
        ("default", "orders", 3, 11),
        ("default", "a", 5, 61),
        ("other", "a", 4, 172),
        ("other", "aa", 6, 54),
        ("othera", "a", 4, 252),
    ] {
        assert_eq!((shard(tenant, name, 8), shard(tenant, name, 256)), (of_8, of_256), "{tenant}/{name}");
        assert_eq!(shard(tenant, name, 1), 1);
    }
}

#[test]
fn streams_spread_evenly_over_the_shards() {
    let tenant = TenantName::parse("default").unwrap();
    let mut streams = [0_u32; 8];
    for number in 0..8000 {
        let name = StreamName::parse(&format!("stream-{number}")).unwrap();
        streams[usize::from(shard_of(&tenant, &name, 8).get()) - 1] += 1;
    }
    assert!(streams.iter().all(|count| (850..1150).contains(count)), "{streams:?}");
}

fn assert_round_trips<T>(text: &str, parse: fn(&str) -> Result<T, NameError>)
where
    T: Clone
        + PartialEq
        + fmt::Debug
        + fmt::Display
        + FromStr<Err = NameError>
        + TryFrom<String>
        + Into<String>,
{
    let Ok(name) = parse(text) else {
        assert!(T::try_from(text.to_owned()).is_err() && text.parse::<T>().is_err());
        return;
    };
    assert_eq!(name.to_string(), text);
    assert_eq!(text.parse().as_ref(), Ok(&name));
    assert_eq!(T::try_from(text.to_owned()).ok().as_ref(), Some(&name));
    assert_eq!(name.into(), text);
}

proptest! {
    #[test]
    fn any_text_parses_unchanged_or_is_rejected(text in "\\PC{0,300}|[a-z0-9-]{0,70}|[A-Za-z._~/-]{0,6}|.{0,8}") {
        assert_round_trips(&text, TenantName::parse);
        assert_round_trips(&text, BranchName::parse);
        assert_round_trips(&text, StreamName::parse);
        assert_round_trips(&text, RestorePointName::parse);
        assert_round_trips(&text, CursorName::parse);
        assert_round_trips(&text, FencingToken::parse);
    }

    #[test]
    fn name_validation_matches_reference_rules(text in "[a-z0-9-]{1,63}|[A-Z~ ./_a-z]{1,4}|[a.]{0,2}~[0-9+]{0,3}|\\PC{1,3}") {
        let tenant = text.len() <= 63 && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        prop_assert_eq!(TenantName::parse(&text).is_ok(), tenant);
        let user = |name: &str| {
            let bytes = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
            bytes && !name.is_empty() && name != "." && name != ".."
        };
        let stream = match text.split_once('~') {
            None => user(&text),
            // A partition of a topic, which is a system stream.
            Some((topic, number)) => {
                user(topic) && number.parse::<u32>().is_ok_and(|n| n.to_string() == number)
            }
        };
        prop_assert_eq!(StreamName::parse(&text).is_ok(), stream);
        prop_assert!(CursorName::parse(&text).is_ok());
    }

    #[test]
    fn names_are_ordered_and_looked_up_like_their_text(one in "[a-z.-]{1,4}x", other in "[a-z.-]{1,4}x") {
        let a = StreamName::parse(&one).unwrap();
        let b = StreamName::parse(&other).unwrap();
        prop_assert_eq!(a.cmp(&b), one.cmp(&other));
        let set = std::collections::BTreeSet::from([a]);
        prop_assert_eq!(set.contains(other.as_str()), one == other);
    }

    #[test]
    fn shard_of_returns_a_data_shard(name in "[a-z]{1,20}", shards in 1_u16..=256) {
        let shard = shard_of(&TenantName::parse("default").unwrap(), &StreamName::parse(&name).unwrap(), shards);
        prop_assert!((1..=shards).contains(&shard.get()));
    }
}
