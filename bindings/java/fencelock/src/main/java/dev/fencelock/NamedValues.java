package dev.fencelock;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/** The options that the program has set, by their names in the core's table. This class is immutable. */
final class NamedValues {
    static final NamedValues NONE = new NamedValues(new ArrayList<>());

    /** Each name, followed by its value. A program may build its options for each lock, and a map is slow to copy. */
    private final List<Object> pairs;

    /** Built on first use, because one object often serves many locks. */
    private volatile byte[] encoded;

    private NamedValues(List<Object> pairs) {
        this.pairs = pairs;
    }

    /** Returns a copy with this value, or without the option if the value is null. */
    NamedValues with(String name, Object value) {
        List<Object> changed = new ArrayList<>(pairs.size() + 2);
        for (int i = 0; i < pairs.size(); i += 2) {
            if (!name.equals(pairs.get(i))) {
                changed.add(pairs.get(i));
                changed.add(pairs.get(i + 1));
            }
        }
        if (value != null) {
            changed.add(name);
            changed.add(value);
        }
        return new NamedValues(changed);
    }

    Object get(String name) {
        for (int i = 0; i < pairs.size(); i += 2) {
            if (name.equals(pairs.get(i))) {
                return pairs.get(i + 1);
            }
        }
        return null;
    }

    /** Returns the names and values as texts, for native code. */
    byte[] encode() {
        if (encoded == null) {
            List<String> texts = new ArrayList<>(pairs.size());
            pairs.forEach(each -> texts.add(each instanceof Duration time ? millis(time) : each.toString()));
            encoded = Arguments.texts(texts, index -> texts.get(index - index % 2));
        }
        return encoded;
    }

    /** Most times are whole milliseconds, which are much quicker to write. */
    private static String millis(Duration time) {
        double millis = Arguments.millis(time);
        return millis == (long) millis ? Long.toString((long) millis) : Double.toString(millis);
    }
}
