//! Tests of the key names: all keys of a name have one slot, and no two keys are equal.

use std::collections::HashMap;

use super::super::keys::{Prefix, SLOT_COUNT, slot};
use super::*;
use crate::ErrorKind;

/// Returns 1,849 names that could break the key layout: known difficult names, and combinations of
/// special characters.
pub(super) fn tricky_names() -> Vec<Name> {
    const PARTS: [&str; 11] = ["a", "{", "}", "x", ":", "q", "~", "\u{1}", "🔒", "\n", "é"];
    let mut names: Vec<String> = ["{x}", "a{b", "a}b", "{}x", "x}{y", "{}{z}", "}{", "{{x}}"]
        .iter()
        .map(|name| name.to_string())
        .collect();
    for a in PARTS {
        names.push(a.to_owned());
        for b in PARTS {
            names.push(format!("{a}{b}"));
            names.extend(PARTS.iter().map(|c| format!("{a}{b}{c}")));
        }
    }
    let random = |n: u64| {
        // Longer names, from a fixed sequence.
        let mut state = n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        (0..4 + n % 9)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                PARTS[(state >> 33) as usize % PARTS.len()]
            })
            .collect::<String>()
    };
    names.sort();
    names.dedup();
    let mut n = 0;
    while names.len() < 1_849 {
        let name = random(n);
        n += 1;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.iter().map(|name| Name::new(name).unwrap()).collect()
}

#[test]
fn g1_all_keys_of_a_name_share_a_slot_and_no_two_are_alike() {
    let names = tricky_names();
    assert_eq!(names.len(), 1_849);
    for prefix in ["", "fencelock:", "app{7}:"] {
        let prefix = Prefix::new(prefix).unwrap();
        let mut seen = HashMap::new();
        for name in &names {
            let keys = prefix.keys(name);
            let helpers = [keys.queue(), keys.record(), keys.leases()];
            for key in helpers.iter().chain([&keys.lock]) {
                assert_eq!(slot(key.as_bytes()), slot(keys.lock.as_bytes()), "{key:?}");
                assert_eq!(seen.insert(key.clone(), name.clone()), None, "{key:?}");
            }
            assert_eq!(prefix.parse_lock_name(keys.lock.as_bytes()).as_ref(), Some(name));
            assert_eq!(prefix.parse_lock_name(helpers[0].as_bytes()).as_ref(), Some(name));
            for helper in &helpers[1..] {
                assert_eq!(prefix.parse_lock_name(helper.as_bytes()), None);
            }
        }
    }
}

#[test]
fn g1_the_layout_of_keys_is_fixed() {
    // These keys must never change, because other versions must find them.
    let prefix = Prefix::new("fencelock:").unwrap();
    let keys = prefix.keys(&Name::new("orders/42").unwrap());
    let tag = TAG_OF_ORDERS_42;
    assert_eq!(keys.lock, "fencelock:orders/42");
    assert_eq!(keys.queue(), format!("fencelock:~fl1:q:{{{tag}}}:orders/42"));
    assert_eq!(keys.record(), format!("fencelock:~fl1:t:{{{tag}}}:orders/42"));
    assert_eq!(keys.leases(), format!("fencelock:~fl1:l:{{{tag}}}:orders/42"));
    assert_eq!(keys.tombstones(), format!("fencelock:~fl1:x:{{{tag}}}:orders/42"));
    assert_eq!(prefix.deadlines_key(keys.slot), format!("fencelock:~fl1:d:{{{tag}}}"));
    assert_eq!(prefix.run_key(None), "fencelock:~fl1:r");
    assert_eq!(prefix.run_key(Some(keys.slot)), format!("fencelock:~fl1:r:{{{tag}}}"));
    assert_eq!(prefix.channel_prefix(), "fencelock:~fl1:w:");
}

const TAG_OF_ORDERS_42: &str = "1u5";

#[test]
fn g1_the_tags_of_all_slots_are_fixed() {
    let prefix = Prefix::new("").unwrap();
    let tag = |slot| {
        let key = prefix.permission_test_key(Some(slot));
        key.split(['{', '}']).nth(1).unwrap().to_owned()
    };
    let tags: Vec<_> = (0..SLOT_COUNT).map(tag).collect();
    let sha1 = redis::Script::new(&tags.join(",")).get_hash().to_owned();
    assert_eq!(sha1, "10d338c0fd7e90d8efbd375f5ed2a449c939421f");
}

#[test]
fn g1_slots_are_those_of_redis_cluster() {
    // These values come from the cluster specification and from CLUSTER KEYSLOT.
    for (key, expected) in [
        ("123456789", 0x31C3),
        ("foo", 12_182),
        ("{user1000}.following", 3_443),
        ("foo{}{bar}", 8_363),
        ("foo{{bar}}zap", 4_015),
        ("foo{bar}{zap}", 5_061),
        ("", 0),
    ] {
        assert_eq!(slot(key.as_bytes()), expected, "{key}");
    }
}

#[test]
fn g10_prefixes_are_checked() {
    for prefix in ["", "a", "fencelock:", "{app}", "x{app}:", "~fl1:", "*", "é\n"] {
        assert!(Prefix::new(prefix).is_ok(), "{prefix:?}");
    }
    for prefix in ["{", "}", "{}", "}{", "a}b{c", "{a}{b}", "{a}}", "{{a}", "{{a}}", "\0", "a\0b"] {
        let error = Prefix::new(prefix).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.to_string().contains("exactly one cluster hash tag"), "{error}");
    }
}
