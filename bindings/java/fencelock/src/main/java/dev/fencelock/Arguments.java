package dev.fencelock;

import java.nio.ByteBuffer;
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
        for (int i = 0; i < text.length(); i++) {
            // `codePointAt` joins a whole pair, and `getBytes` would replace a half with a `?`.
            if (Character.isSurrogate(text.charAt(i)) && Character.isBmpCodePoint(text.codePointAt(i++))) {
                throw new InvalidArgumentException(what + " cannot be encoded as UTF-8");
            }
        }
        return text.getBytes(StandardCharsets.UTF_8);
    }

    /** Joins texts into one array, because each array costs a call into the JVM. No UTF-8 contains 0xff. */
    static byte[] texts(List<String> texts, IntFunction<String> what) {
        byte[][] parts = new byte[texts.size()][];
        int size = 0;
        for (int i = 0; i < parts.length; i++) {
            parts[i] = utf8(texts.get(i), what.apply(i));
            size = Math.addExact(size, parts[i].length + 1);
        }
        ByteBuffer joined = ByteBuffer.allocate(size);
        for (byte[] part : parts) {
            joined.put(part).put((byte) 0xff);
        }
        return joined.array();
    }

    /** Returns the milliseconds of a time, and NaN for null. */
    static double millis(Duration time) {
        return time == null ? Double.NaN : time.getSeconds() * 1e3 + time.getNano() / 1e6;
    }
}
