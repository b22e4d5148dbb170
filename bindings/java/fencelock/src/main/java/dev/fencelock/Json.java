package dev.fencelock;

import java.lang.reflect.ParameterizedType;
import java.lang.reflect.RecordComponent;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.math.RoundingMode;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;

/**
 * Reads the JSON of the native library into records, so that the jar needs no JSON library.
 *
 * <p>A component {@code owner} gets the field of that name, and the {@link Duration} {@code ttlLeft}
 * gets {@code ttl_left_ms}. The parser expects valid JSON without whitespace.
 */
final class Json {
    private final String text;
    private int position;

    private Json(byte[] utf8) {
        text = new String(utf8, StandardCharsets.UTF_8);
    }

    static <T> T read(byte[] utf8, Class<T> type) {
        return type.cast(convert(new Json(utf8).parseValue(), type));
    }

    static <T> List<T> readList(byte[] utf8, Class<T> type) {
        List<?> items = (List<?>) new Json(utf8).parseValue();
        return convertAll(items, item -> type.cast(convert(item, type)));
    }

    private static <T> List<T> convertAll(List<?> items, Function<Object, T> convert) {
        List<T> converted = new ArrayList<>(items.size());
        items.forEach(item -> converted.add(convert.apply(item)));
        return Collections.unmodifiableList(converted);
    }

    private static Object convert(Object value, Type type) {
        if (value == null || type == String.class || value instanceof Boolean) {
            return value;
        }
        if (value instanceof BigDecimal number) {
            return toNumberOrDuration(number, type);
        }
        if (value instanceof String state) {
            return LockInfo.State.valueOf(state.toUpperCase(Locale.ROOT));
        }
        if (!(type instanceof ParameterizedType generic)) {
            // A histogram arrives as the list of its buckets.
            Object fields = type == Stats.Histogram.class ? Map.of("buckets", value) : value;
            return toRecord((Map<?, ?>) fields, (Class<?>) type);
        }
        Type[] arguments = generic.getActualTypeArguments();
        if (value instanceof List<?> items) {
            return convertAll(items, item -> convert(item, arguments[0]));
        }
        Map<Object, Object> map = new LinkedHashMap<>();
        ((Map<?, ?>) value).forEach((key, item) -> map.put(key, convert(item, arguments[1])));
        return Collections.unmodifiableMap(map);
    }

    private static Object toNumberOrDuration(BigDecimal number, Type type) {
        if (type == Duration.class) {
            BigDecimal nanos = number.remainder(BigDecimal.ONE).movePointRight(6);
            return Duration.ofMillis(number.longValue())
                    .plusNanos(nanos.setScale(0, RoundingMode.HALF_UP).longValue());
        }
        if (type == Integer.class) {
            return number.intValue();
        }
        return number.longValue();
    }

    /** Creates a record with its canonical constructor. */
    private static Object toRecord(Map<?, ?> fields, Class<?> type) {
        RecordComponent[] components = type.getRecordComponents();
        if (components.length != fields.size()) {
            throw new InternalException(type + " doesn't match the fields " + fields.keySet());
        }
        Object[] values = new Object[components.length];
        Class<?>[] types = new Class<?>[components.length];
        for (int i = 0; i < components.length; i++) {
            types[i] = components[i].getType();
            values[i] = convert(fields.get(fieldName(components[i])), components[i].getGenericType());
        }
        try {
            return type.getDeclaredConstructor(types).newInstance(values);
        } catch (ReflectiveOperationException e) {
            throw failure(type, e);
        }
    }

    /**
     * Returns a record's fields as the CLI names them, for a method with {@code @JsonValue}. Jackson 2
     * and 3 read that annotation, and the JVM ignores it in a program without Jackson.
     */
    static Map<String, Object> fields(Record value) {
        Map<String, Object> fields = new LinkedHashMap<>();
        for (RecordComponent component : value.getClass().getRecordComponents()) {
            try {
                Object field = component.getAccessor().invoke(value);
                fields.put(fieldName(component), field instanceof Duration time ? millis(time) : field);
            } catch (ReflectiveOperationException e) {
                throw failure(value.getClass(), e);
            }
        }
        return fields;
    }

    private static InternalException failure(Class<?> type, ReflectiveOperationException e) {
        // Reflection wraps even an OutOfMemoryError, which callers must see as it is.
        if (e.getCause() instanceof Error error) {
            throw error;
        }
        return new InternalException("cannot convert " + type + ": " + e);
    }

    private static BigDecimal millis(Duration duration) {
        int nanos = duration.getNano() % 1_000_000;
        BigDecimal millis = BigDecimal.valueOf(duration.toMillis());
        return nanos == 0 ? millis : millis.add(BigDecimal.valueOf(nanos, 6).stripTrailingZeros());
    }

    private static String fieldName(RecordComponent component) {
        StringBuilder name = new StringBuilder();
        for (char c : component.getName().toCharArray()) {
            name.append(Character.isUpperCase(c) ? "_" : "").append(Character.toLowerCase(c));
        }
        return name.append(component.getType() == Duration.class ? "_ms" : "").toString();
    }

    private Object parseValue() {
        if (skip("null")) {
            return null;
        }
        if (skip("true")) {
            return true;
        }
        if (skip("false")) {
            return false;
        }
        if (skip("\"")) {
            return parseString();
        }
        if (skip("[")) {
            List<Object> items = new ArrayList<>();
            for (; !skip("]"); skip(",")) {
                items.add(parseValue());
            }
            return items;
        }
        if (skip("{")) {
            Map<Object, Object> fields = new LinkedHashMap<>();
            for (; !skip("}"); skip(",")) {
                Object key = parseValue();
                skip(":");
                fields.put(key, parseValue());
            }
            return fields;
        }
        int start = position;
        while (",]}".indexOf(text.charAt(position)) < 0) {
            position++;
        }
        return new BigDecimal(text.substring(start, position));
    }

    private String parseString() {
        StringBuilder string = new StringBuilder();
        while (!skip("\"")) {
            if (skip("\\u")) {
                string.append((char) Integer.parseInt(text.substring(position, position + 4), 16));
                position += 4;
            } else if (skip("\\")) {
                string.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(position++))));
            } else {
                string.append(text.charAt(position++));
            }
        }
        return string.toString();
    }

    /** Moves past the token and returns true, if the token comes next. */
    private boolean skip(String token) {
        boolean isNext = text.startsWith(token, position);
        position += isNext ? token.length() : 0;
        return isNext;
    }
}
