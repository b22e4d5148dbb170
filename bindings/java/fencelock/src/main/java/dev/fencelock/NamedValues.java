package dev.fencelock;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The options that the program has set, by their names in the core's table. This class is immutable. */
final class NamedValues {
    static final NamedValues NONE = new NamedValues(Collections.emptyMap());

    private final Map<String, Object> values;

    /** Built on first use, because one object often serves many locks. */
    private volatile byte[] encoded;

    private NamedValues(Map<String, Object> values) {
        this.values = values;
    }

    /** Returns a copy with this value, or without the option if the value is null. */
    NamedValues with(String name, Object value) {
        Map<String, Object> changed = new LinkedHashMap<>(values);
        changed.compute(name, (same, earlier) -> value);
        return new NamedValues(changed);
    }

    Object get(String name) {
        return values.get(name);
    }

    /** Returns each name followed by its value, for native code. */
    byte[] encode() {
        if (encoded == null) {
            List<String> texts = new ArrayList<>();
            values.forEach((name, value) -> {
                texts.add(name);
                texts.add(String.valueOf(value instanceof Duration ? Arguments.millis((Duration) value) : value));
            });
            encoded = Arguments.texts(texts, index -> texts.get(index - index % 2));
        }
        return encoded;
    }
}
