package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.Year;
import java.time.YearMonth;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.UUID;
import org.springframework.core.convert.TypeDescriptor;
import org.springframework.expression.TypeConverter;
import org.springframework.expression.spel.support.StandardTypeConverter;
import org.springframework.util.ObjectUtils;

/**
 * Converts the values in a lock's name to text. Equal values must give the same text in every
 * process, so only known types are accepted. For example, the text of an entity changes with its
 * fields, that of a {@code Date} with the time zone, and that of a {@code double} with the JDK.
 *
 * <p>As a {@link TypeConverter}, this class applies the same rule to {@code 'product/' + #id}.
 */
final class NameValues implements TypeConverter {
    private static final List<Class<?>> STABLE_TYPES = List.of(
            CharSequence.class,
            Character.class,
            Boolean.class,
            Byte.class,
            Short.class,
            Integer.class,
            Long.class,
            BigInteger.class,
            BigDecimal.class,
            Enum.class,
            UUID.class,
            Instant.class,
            LocalDate.class,
            LocalDateTime.class,
            LocalTime.class,
            Year.class,
            YearMonth.class);

    private static final int MAX_NAME_BYTES = 1024;

    private final TypeConverter standard = new StandardTypeConverter();

    /** Returns true if a value of this type stands for several names. */
    static boolean isMultiple(Class<?> type) {
        // These two arrays hold one value, such as a hash.
        return Collection.class.isAssignableFrom(type)
                || type.isArray() && type != byte[].class && type != char[].class;
    }

    /** Returns the text of a value, or of each element of a collection or an array. */
    static List<String> texts(Object value) {
        List<String> texts = new ArrayList<>();
        if (value == null || !isMultiple(value.getClass())) {
            texts.add(text(value));
        } else if (value instanceof Collection<?> elements) {
            elements.forEach(element -> texts.addAll(texts(element)));
        } else {
            texts.addAll(texts(Arrays.asList(ObjectUtils.toObjectArray(value))));
        }
        return texts;
    }

    private static String text(Object value) {
        if (value == null) {
            throw new InvalidArgumentException("a name can't contain null");
        }
        if (!isStable(value.getClass())) {
            throw new InvalidArgumentException(describeUnstable(value.getClass()));
        }
        if (value instanceof BigDecimal decimal) {
            BigDecimal number = decimal.stripTrailingZeros();
            // Without an exponent, a request with 1e999999999 would need a gigabyte.
            boolean isHuge = Math.abs((long) number.scale()) > MAX_NAME_BYTES;
            return isHuge ? number.toString() : number.toPlainString();
        }
        return value instanceof Enum<?> constant ? constant.name() : value.toString();
    }

    private static boolean isStable(Class<?> type) {
        return STABLE_TYPES.stream().anyMatch(stable -> stable.isAssignableFrom(type))
                || type.getName().equals("org.bson.types.ObjectId");
    }

    private static String describeUnstable(Class<?> type) {
        if (isMultiple(type)) {
            return "a collection can't be joined with text inside an expression. Give it an expression"
                    + " of its own, as in product/#{#ids}";
        }
        return "a " + type.getTypeName() + " has no string form that is the same for all callers. Use an id:"
                + " a string, an integer, an enum, a UUID, a LocalDate, or a collection of them";
    }

    @Override
    public boolean canConvert(TypeDescriptor from, TypeDescriptor to) {
        return to.getType() == String.class || standard.canConvert(from, to);
    }

    @Override
    public Object convertValue(Object value, TypeDescriptor from, TypeDescriptor to) {
        return to.getType() == String.class && value != null ? text(value) : standard.convertValue(value, from, to);
    }
}
