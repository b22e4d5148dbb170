//! Redis's wire format, RESP2. fencelock only stores text here, so strings are UTF-8.

use std::fmt::{self, Write};

/// A request or a reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Frame {
    Nil,
    Integer(i64),
    Status(String),
    Error(String),
    Text(String),
    Array(Vec<Frame>),
    /// A message in RESP3.
    Push(Vec<Frame>),
}

impl fmt::Display for Frame {
    /// Writes the frame on one line, and cuts long texts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Frame::Nil => write!(f, "nil"),
            Frame::Integer(number) => write!(f, "{number}"),
            Frame::Status(text) | Frame::Error(text) => write!(f, "{text}"),
            Frame::Text(text) => write!(f, "{text:.18}"),
            Frame::Array(frames) | Frame::Push(frames) => {
                frames.iter().try_for_each(|frame| write!(f, "{frame} "))
            }
        }
    }
}

impl Frame {
    /// Returns an array of texts, which is the form of a request.
    pub fn texts(texts: impl IntoIterator<Item = impl Into<String>>) -> Frame {
        Frame::Array(texts.into_iter().map(|text| Frame::Text(text.into())).collect())
    }

    /// Returns the text of a bulk string.
    pub fn into_text(self) -> Option<String> {
        if let Frame::Text(text) = self { Some(text) } else { None }
    }

    /// Returns the bytes on the wire.
    pub fn encode(&self) -> Vec<u8> {
        let mut text = String::new();
        self.write(&mut text).expect("a string can grow");
        text.into_bytes()
    }

    fn write(&self, out: &mut String) -> fmt::Result {
        match self {
            Frame::Nil => write!(out, "$-1\r\n"),
            Frame::Integer(number) => write!(out, ":{number}\r\n"),
            Frame::Status(text) => write!(out, "+{text}\r\n"),
            Frame::Error(text) => write!(out, "-{text}\r\n"),
            Frame::Text(text) => write!(out, "${}\r\n{text}\r\n", text.len()),
            Frame::Array(frames) | Frame::Push(frames) => {
                let kind = if matches!(self, Frame::Push(_)) { '>' } else { '*' };
                write!(out, "{kind}{}\r\n", frames.len())?;
                frames.iter().try_for_each(|frame| frame.write(out))
            }
        }
    }

    /// Removes the first frame from `buffer`. Returns `None` if that frame isn't complete yet.
    pub fn take(buffer: &mut Vec<u8>) -> Option<Frame> {
        let mut rest = std::str::from_utf8(buffer).ok()?;
        let frame = Frame::parse(&mut rest)?;
        buffer.drain(..buffer.len() - rest.len());
        Some(frame)
    }

    /// Removes the first request from `buffer`, and returns its words.
    pub(crate) fn take_request(buffer: &mut Vec<u8>) -> Option<Vec<String>> {
        let Frame::Array(frames) = Frame::take(buffer)? else { return None };
        Some(frames.into_iter().filter_map(Frame::into_text).collect())
    }

    fn parse(input: &mut &str) -> Option<Frame> {
        let (line, rest) = input.split_once('\n')?;
        *input = rest;
        Some(match line.strip_suffix('\r')?.split_at(1) {
            ("$" | "*", "-1") => Frame::Nil,
            (":", number) => Frame::Integer(number.parse().ok()?),
            ("+", text) => Frame::Status(text.into()),
            ("-", text) => Frame::Error(text.into()),
            ("$", length) => {
                let (text, rest) = input.split_at_checked(length.parse().ok()?)?;
                *input = rest.get(2..)?;
                Frame::Text(text.into())
            }
            (_, count) => {
                let frames = (0..count.parse().ok()?).map(|_: usize| Frame::parse(input));
                Frame::Array(frames.collect::<Option<_>>()?)
            }
        })
    }
}
