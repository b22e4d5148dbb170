//! Limits the size and depth of one reply. The `redis` crate buffers a reply of any size.

use std::io;

/// The most memory that one reply may take. The largest real reply is CLUSTER SLOTS, which needs
/// about 25 MiB if each slot is a range of its own.
const MAX_REPLY_BYTES: u64 = 64 << 20;
/// The memory that the driver needs for a value, without its text.
const BYTES_PER_VALUE: u64 = 64;
/// The limit for a number, a status or an error.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The driver parses nested values recursively, on the caller's stack. Real replies have up to four
/// levels.
const MAX_DEPTH: usize = 8;

/// Follows the framing of the replies on one connection. It leaves syntax errors to the driver.
#[derive(Default)]
pub(super) struct ReplyLimits {
    /// The start of a line whose end hasn't arrived yet.
    line: Vec<u8>,
    /// The bytes that are left of the current string, including its line break.
    string_left: u64,
    /// The number of values that are left in each open array or map.
    values_left: Vec<u64>,
    /// The size of the current reply, including all that it has announced.
    size: u64,
}

impl ReplyLimits {
    /// Checks the next bytes from the server. A reply fails as soon as it announces too much.
    pub(super) fn check(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let used = if self.string_left > 0 {
                let used = self.string_left.min(bytes.len() as u64);
                self.string_left -= used;
                used as usize
            } else {
                let used = bytes.iter().position(|&b| b == b'\n').map_or(bytes.len(), |at| at + 1);
                self.line.extend_from_slice(&bytes[..used]);
                if self.line.len() > 2 && self.line.ends_with(b"\r\n") {
                    self.start_value();
                }
                used
            };
            bytes = &bytes[used..];
            if self.size > MAX_REPLY_BYTES
                || self.line.len() > MAX_LINE_BYTES
                || self.values_left.len() > MAX_DEPTH
            {
                return Err(io::Error::other("a reply is too large or too deeply nested"));
            }
        }
        Ok(())
    }

    /// Counts the value that begins with the complete `line`.
    fn start_value(&mut self) {
        match self.values_left.last_mut() {
            Some(left) => *left -= 1,
            None => self.size = 0,
        }
        let length = str::from_utf8(&self.line[1..]).ok().and_then(|text| text.trim().parse().ok());
        let length: i64 = length.unwrap_or(0);
        // The driver reads a negative length as nil for some types, and as a huge length for others.
        let count = (length as u64).min(MAX_REPLY_BYTES);
        let (string, values) = match self.line[0] {
            b'$' | b'*' | b'~' | b'>' if length < 0 => (0, 0),
            b'$' | b'!' | b'=' => (count + 2, 0),
            b'*' | b'~' | b'>' => (0, count),
            b'%' => (0, 2 * count),
            // Attributes come before the value that they describe.
            b'|' => (0, 2 * count + 1),
            _ => (0, 0),
        };
        self.size += self.line.len() as u64 + string + values * BYTES_PER_VALUE;
        self.string_left = string;
        self.line.clear();
        self.values_left.push(values);
        while self.values_left.pop_if(|left| *left == 0).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if the replies pass. The result must not depend on how they arrive.
    fn passes(replies: &str) -> bool {
        let [whole, split] = [usize::MAX, 7].map(|size| {
            let mut limits = ReplyLimits::default();
            replies.as_bytes().chunks(size).all(|bytes| limits.check(bytes).is_ok())
        });
        assert_eq!(whole, split);
        whole
    }

    #[test]
    fn g4_huge_and_deep_replies_fail_before_they_have_arrived() {
        for start in ["$70000000\r\n", "*2000000\r\n", "%600000\r\n", "=-1\r\n", "* +2000000\r\n"] {
            assert!(!passes(start), "{start:?}");
        }
        assert!(!passes("*2\r\n*600000\r\n*600000\r\n"));
        assert!(!passes(&"+x\n".repeat(30_000)));
        for level in ["*1\r\n", "*2\r\n$1\r\na\r\n", "|0\r\n", "%1\r\n_\r\n"] {
            assert!(passes(&level.repeat(MAX_DEPTH)) && !passes(&level.repeat(MAX_DEPTH + 1)));
        }
    }

    #[test]
    fn g4_the_largest_real_replies_pass() {
        let node = format!("*4\r\n$9\r\n127.0.0.1\r\n:7000\r\n$40\r\n{:040}\r\n*0\r\n", 0);
        let range = format!("*5\r\n:16383\r\n:16383\r\n{}", node.repeat(3));
        assert!(passes(&format!("*16384\r\n{}", range.repeat(16_384))));
        // Each reply of a pipeline has its own limit, and a string may look like a reply.
        let reply = "*3\r\n$-1\r\n*-1\r\n$11\r\n*99999999\r\n\r\n";
        assert!(passes(&format!("{}$67000000\r\n", reply.repeat(1000))));
    }
}
