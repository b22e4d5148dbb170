package dev.fencelock;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;

/** Reads data from native code, and encodes arguments for it. */
final class Reader {
    private final ByteBuffer bytes;

    Reader(byte[] bytes) {
        this.bytes = ByteBuffer.wrap(bytes);
    }

    String text() {
        int length = bytes.getInt();
        if (length < 0) {
            return null;
        }
        String text = new String(bytes.array(), bytes.position(), length, StandardCharsets.UTF_8);
        bytes.position(bytes.position() + length);
        return text;
    }

    Long maybeNumber() {
        boolean given = bytes.get() != 0;
        long number = bytes.getLong();
        return given ? number : null;
    }

    private Duration maybeTime() {
        Long millis = maybeNumber();
        return millis == null ? null : Duration.ofMillis(millis);
    }

    LockInfo info() {
        String name = text();
        LockInfo.State state = LockInfo.State.of(text());
        String owner = text();
        Long token = maybeNumber();
        Duration held = maybeTime();
        Duration ttlLeft = maybeTime();
        String metadata = text();
        List<LockInfo.Holder> holders = list(this::holder);
        List<LockInfo.Waiter> queue =
                list(
                        () ->
                                new LockInfo.Waiter(
                                        text(), Duration.ofMillis(bytes.getLong()), text(), text(), text()));
        return new LockInfo(name, state, owner, token, held, ttlLeft, metadata, holders, queue);
    }

    LockInfo.Holder holder() {
        LockInfo.State state = LockInfo.State.of(text());
        String owner = text();
        Long token = maybeNumber();
        Duration held = maybeTime();
        Duration ttlLeft = maybeTime();
        Long limit = maybeNumber();
        return new LockInfo.Holder(
                state, owner, token, held, ttlLeft, limit == null ? null : limit.intValue(), text(), text(), text());
    }

    List<Stats> stats() {
        return list(
                () ->
                        new Stats(
                                text(),
                                bytes.getLong(),
                                bytes.getLong(),
                                bytes.getLong(),
                                bytes.getLong(),
                                bytes.getLong(),
                                waitTime(),
                                histogram()));
    }

    private Map<String, Stats.Histogram> waitTime() {
        Map<String, Stats.Histogram> times = new LinkedHashMap<>();
        for (long left = bytes.getLong(); left > 0; left--) {
            times.put(text(), histogram());
        }
        return Collections.unmodifiableMap(times);
    }

    private Stats.Histogram histogram() {
        return new Stats.Histogram(
                list(
                        () ->
                                new Stats.Bucket(
                                        maybeTime(), bytes.getLong(), Duration.ofNanos(bytes.getLong()))));
    }

    List<Guarantee> guarantees() {
        return list(() -> new Guarantee(text(), text(), text(), text()));
    }

    private <T> List<T> list(Supplier<T> next) {
        List<T> list = new ArrayList<>();
        for (long left = bytes.getLong(); left > 0; left--) {
            list.add(next.get());
        }
        return List.copyOf(list);
    }

    /**
     * Encodes a text as UTF-8, and null as null. Rejects a text with half a surrogate pair, which
     * UTF-8 can't represent.
     */
    static byte[] utf8(String text, String what) {
        if (text == null) {
            return null;
        }
        try {
            ByteBuffer encoded = StandardCharsets.UTF_8.newEncoder().encode(CharBuffer.wrap(text));
            byte[] bytes = new byte[encoded.remaining()];
            encoded.get(bytes);
            return bytes;
        } catch (CharacterCodingException e) {
            throw new InvalidArgumentException(what + " cannot be written as UTF-8");
        }
    }

    /** Returns the seconds and the nanoseconds of each time. For null, the nanoseconds are -1. */
    static long[] times(Duration... times) {
        long[] numbers = new long[times.length * 2];
        for (int i = 0; i < times.length; i++) {
            numbers[2 * i] = times[i] == null ? 0 : times[i].getSeconds();
            numbers[2 * i + 1] = nanos(times[i]);
        }
        return numbers;
    }

    static int nanos(Duration time) {
        return time == null ? -1 : time.getNano();
    }

    static long seconds(Duration time) {
        return time == null ? 0 : time.getSeconds();
    }
}
