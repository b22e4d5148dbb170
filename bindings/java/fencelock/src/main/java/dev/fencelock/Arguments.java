package dev.fencelock;

import java.io.ByteArrayOutputStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.function.IntFunction;

/** Encodes arguments for native code. */
final class Arguments {
    private Arguments() {}

    /**
     * Encodes a text as UTF-8, and null as null. Rejects a text with half a surrogate pair, which
     * UTF-8 can't represent.
     */
    static byte[] utf8(String text, String what) {
        if (text == null) {
            return null;
        }
        byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
        // `getBytes` replaces such a half with a `?`.
        if (!text.equals(new String(bytes, StandardCharsets.UTF_8))) {
            throw new InvalidArgumentException(what + " cannot be encoded as UTF-8");
        }
        return bytes;
    }

    /** Joins texts into one array, because each array costs a call into the JVM. No UTF-8 contains 0xff. */
    static byte[] texts(List<String> texts, IntFunction<String> what) {
        ByteArrayOutputStream joined = new ByteArrayOutputStream();
        for (int i = 0; i < texts.size(); i++) {
            byte[] text = utf8(texts.get(i), what.apply(i));
            joined.write(text, 0, text.length);
            joined.write(0xff);
        }
        return joined.toByteArray();
    }

    /** Returns the milliseconds of a time, and NaN for null. */
    static double millis(Duration time) {
        return time == null ? Double.NaN : time.getSeconds() * 1e3 + time.getNano() / 1e6;
    }
}
