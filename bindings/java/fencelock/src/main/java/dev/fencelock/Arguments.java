package dev.fencelock;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;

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
        try {
            ByteBuffer encoded = StandardCharsets.UTF_8.newEncoder().encode(CharBuffer.wrap(text));
            byte[] bytes = new byte[encoded.remaining()];
            encoded.get(bytes);
            return bytes;
        } catch (CharacterCodingException e) {
            throw new InvalidArgumentException(what + " cannot be encoded as UTF-8");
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
