//! Small changes to valid inputs. Most of them keep the structure, so they get past the first check.

use fastrand::Rng;

/// Numbers at the limits of Rust's, Lua's and the servers' types.
const NUMBERS: &str = "0 1 2 -1 -2 65536 2147483647 4294967295 4294967296 9007199254740992 \
    9999999999999999 9223372036854775807 -9223372036854775808 18446744073709551615 \
    99999999999999999999999 0.5 1e308 inf nan";
const FRAGMENTS: &[&str] = &[
    "", " ", "\t", "\r\n", "\0", "\x1b[2J", ":", "/", "?", "#", "@", ",", "&", "=", "%", "%00",
    "%ff", "[", "]", "{", "}", "{}", "*", "\\", "$", ".", "é", "🔒", "\u{ffff}", "~fl", "fl2:",
];

pub(crate) fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> &'a T {
    &items[rng.usize(..items.len())]
}

pub(crate) fn word<'a>(rng: &mut Rng, words: &'a str) -> &'a str {
    rng.choice(words.split_whitespace().collect::<Vec<_>>()).unwrap()
}

pub(crate) fn number(rng: &mut Rng) -> &'static str {
    word(rng, NUMBERS)
}

pub(crate) fn integer(rng: &mut Rng) -> i64 {
    number(rng).parse().unwrap_or(i64::MAX)
}

/// Changes one or two fields. A field is a run of letters and digits, or any other single byte.
pub(crate) fn bytes(rng: &mut Rng, valid: &[u8]) -> Vec<u8> {
    let is_same_field = |a: &u8, b: &u8| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric();
    let mut fields: Vec<_> = valid.chunk_by(is_same_field).map(<[u8]>::to_vec).collect();
    fields.push(Vec::new());
    for _ in 0..rng.usize(1..=2) {
        let at = rng.usize(..fields.len());
        match rng.u8(..10) {
            0 => fields.truncate(at + 1),
            1 => fields[at] = pick(rng, &fields).clone(),
            2 => fields[at] = fields[at].repeat(rng.usize(..300)),
            3 => fields[at] = vec![rng.u8(..)],
            4 => fields[at] = (*pick(rng, FRAGMENTS)).into(),
            5 => fields.insert(at, (*pick(rng, FRAGMENTS)).into()),
            _ => {
                let is_number = |&at: &usize| fields[at].iter().all(u8::is_ascii_digit);
                let at = (at..fields.len()).find(is_number).unwrap_or(at);
                fields[at] = number(rng).into();
            }
        }
    }
    fields.concat()
}

pub(crate) fn text(rng: &mut Rng, valid: &str) -> String {
    String::from_utf8_lossy(&bytes(rng, valid.as_bytes())).into_owned()
}
