//! Converts texts, times and numbers between Java and Rust.

use std::time::Duration;

use fencelock::{Error, ErrorKind, Guarantee, Histogram, HolderInfo, LockInfo, Result, Stats};
use fencelock_shared::duration;
use jni::Env;
use jni::objects::{JByteArray, JLongArray, JObjectArray};
use jni::sys::{jint, jlong};

pub(crate) fn text(env: &Env<'_>, bytes: &JByteArray<'_>, what: &str) -> Result<String> {
    let text = maybe_text(env, bytes)?;
    text.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, format!("no {what} was given")))
}

/// Does the same as [`text`], but returns `None` for a null of Java.
pub(crate) fn maybe_text(env: &Env<'_>, bytes: &JByteArray<'_>) -> Result<Option<String>> {
    if bytes.is_null() {
        return Ok(None);
    }
    let bytes = env.convert_byte_array(bytes).map_err(fault)?;
    String::from_utf8(bytes).map(Some).map_err(fault)
}

/// Returns all texts of an array.
pub(crate) fn texts<'l>(
    env: &mut Env<'l>,
    array: &JObjectArray<'l, JByteArray<'l>>,
) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for index in 0..array.len(env).map_err(fault)? {
        let bytes = array.get_element(env, index).map_err(fault)?;
        texts.push(text(env, &bytes, "text")?);
    }
    Ok(texts)
}

/// Converts the seconds and nanoseconds of a Java `Duration`. Nanoseconds of -1 mean that there is
/// no time.
pub(crate) fn time(
    seconds: jlong,
    nanos: jint,
    what: &str,
    allowed: &str,
) -> Result<Option<Duration>> {
    if nanos < 0 {
        return Ok(None);
    }
    if seconds < 0 {
        // Fails with the same message as in other languages, which contains the wrong value.
        let millis = seconds.saturating_mul(1000).saturating_add(jlong::from(nanos) / 1_000_000);
        return duration::from_millis(millis.min(-1), what, allowed).map(Some);
    }
    Ok(Some(Duration::new(seconds as u64, nanos as u32)))
}

/// Returns the times of an array, which has two numbers for each.
pub(crate) fn times<const N: usize>(
    env: &Env<'_>,
    array: &JLongArray<'_>,
    names: [(&str, &str); N],
) -> Result<[Option<Duration>; N]> {
    let mut found = [None; N];
    for (index, (what, allowed)) in names.into_iter().enumerate() {
        let mut pair = [0; 2];
        array.get_region(env, index as i32 * 2, &mut pair).map_err(fault)?;
        found[index] = time(pair[0], pair[1] as jint, what, allowed)?;
    }
    Ok(found)
}

fn fault(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Internal, "arguments did not cross from Java").with_source(error)
}

/// Writes data for `Reader` in Java.
#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn infos(infos: Vec<LockInfo>) -> Vec<u8> {
        let mut writer = Writer::default();
        for info in infos {
            writer.info(&info);
        }
        writer.finish()
    }

    /// Writes the fields in the order of the Java records.
    fn info(&mut self, info: &LockInfo) {
        self.text(&info.name);
        self.text(info.state.as_str());
        self.maybe_text(info.owner.as_deref());
        self.maybe_number(info.token.map(|token| token.get() as i64));
        self.maybe_number(info.held.map(duration::to_millis));
        self.maybe_number(info.ttl_left.map(duration::to_millis));
        self.maybe_text(info.metadata.as_deref());
        self.list(&info.holders, Self::holder);
        self.list(&info.queue, |writer, waiter| {
            writer.text(&waiter.owner);
            writer.number(duration::to_millis(waiter.waiting));
            writer.maybe_text(waiter.metadata.as_deref());
            writer.maybe_text(waiter.task_id.as_deref());
            writer.maybe_text(waiter.trace.as_deref());
        });
    }

    pub(crate) fn holder(&mut self, holder: &HolderInfo) {
        self.text(holder.state.as_str());
        self.text(&holder.owner);
        self.maybe_number(holder.token.map(|token| token.get() as i64));
        self.maybe_number(holder.held.map(duration::to_millis));
        self.maybe_number(holder.ttl_left.map(duration::to_millis));
        self.maybe_number(holder.limit.map(i64::from));
        self.maybe_text(holder.metadata.as_deref());
        self.maybe_text(holder.task_id.as_deref());
        self.maybe_text(holder.trace.as_deref());
    }

    pub(crate) fn guarantees(all: &[Guarantee]) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.list(all, |writer, guarantee| {
            writer.text(guarantee.subject);
            writer.text(guarantee.safety.as_str());
            writer.text(&guarantee.text);
            writer.maybe_text(guarantee.remedy.as_deref());
        });
        writer.finish()
    }

    pub(crate) fn stats(all: &[Stats]) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.list(all, |writer, stats| {
            writer.text(&stats.group);
            for number in
                [stats.waiting, stats.held, stats.expired, stats.revoked, stats.renewal_failures]
            {
                writer.number(number as i64);
            }
            writer.number(stats.wait_time.len() as i64);
            for (outcome, time) in &stats.wait_time {
                writer.text(outcome);
                writer.histogram(time);
            }
            writer.histogram(&stats.use_time);
        });
        writer.finish()
    }

    fn histogram(&mut self, time: &Histogram) {
        self.list(&time.buckets, |writer, bucket| {
            writer.maybe_number(bucket.up_to.map(duration::to_millis));
            writer.number(bucket.count as i64);
            writer.number(bucket.sum.as_nanos() as i64);
        });
    }

    fn list<T>(&mut self, values: &[T], write: impl Fn(&mut Self, &T)) {
        self.number(values.len() as i64);
        values.iter().for_each(|value| write(self, value));
    }

    fn number(&mut self, number: i64) {
        self.0.extend(number.to_be_bytes());
    }

    pub(crate) fn maybe_number(&mut self, number: Option<i64>) {
        self.0.push(number.is_some().into());
        self.number(number.unwrap_or(0));
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.maybe_text(Some(text));
    }

    pub(crate) fn maybe_text(&mut self, text: Option<&str>) {
        let length = text.map_or(-1, |text| text.len() as i32);
        self.0.extend(length.to_be_bytes());
        self.0.extend(text.unwrap_or_default().as_bytes());
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}
