package dev.fencelock.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Optional;
import org.springframework.util.ReflectionUtils;

/** Reads settings that only some versions of a library have, or that have no getter. */
final class Members {
    private Members() {}

    /**
     * Calls a chain of getters, and unwraps each {@code Optional}. Returns null if a getter returns
     * nothing or doesn't exist.
     */
    static Object get(Object target, String... getters) {
        Object value = target;
        for (String getter : getters) {
            Method method = value == null ? null : ReflectionUtils.findMethod(value.getClass(), getter);
            if (method == null) {
                return null;
            }
            ReflectionUtils.makeAccessible(method);
            value = ReflectionUtils.invokeMethod(method, value);
            if (value instanceof Optional) {
                value = ((Optional<?>) value).orElse(null);
            }
        }
        return value;
    }

    static boolean hasField(Object target, String name) {
        return target != null && ReflectionUtils.findField(target.getClass(), name) != null;
    }

    /** Returns the value of a field. Throws if the field doesn't exist, and never guesses a value. */
    static Object field(Object target, String name) {
        Field field = ReflectionUtils.findField(target.getClass(), name);
        UnusableSetting.rejectIf(field == null, "an unknown version of " + target.getClass().getName());
        ReflectionUtils.makeAccessible(field);
        return ReflectionUtils.getField(field, target);
    }
}
