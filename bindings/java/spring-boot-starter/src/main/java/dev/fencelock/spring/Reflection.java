package dev.fencelock.spring;

import dev.fencelock.UnsupportedException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Map;
import java.util.Optional;
import org.springframework.util.ClassUtils;
import org.springframework.util.ConcurrentReferenceHashMap;
import org.springframework.util.ReflectionUtils;

/** Uses members that are private, or whose types differ between the versions of a library. */
final class Reflection {
    private static final Map<Object, Method> METHODS = new ConcurrentReferenceHashMap<>();

    private Reflection() {}

    /** Calls the public method with this name and number of parameters. */
    static Object call(Object target, String name, Object... arguments) {
        Class<?> type = target.getClass();
        Object key = Arrays.asList(type, name, arguments.length);
        Method method = METHODS.computeIfAbsent(key, unused -> find(type, name, arguments.length));
        return ReflectionUtils.invokeMethod(method, target, arguments);
    }

    private static Method find(Class<?> type, String name, int parameters) {
        for (Method method : type.getMethods()) {
            if (method.getName().equals(name) && method.getParameterCount() == parameters) {
                Method declared = ClassUtils.getInterfaceMethodIfPossible(method, type);
                ReflectionUtils.makeAccessible(declared);
                return declared;
            }
        }
        throw missing(type, name);
    }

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

    static Object field(Object target, String name) {
        return ReflectionUtils.getField(findField(target, name), target);
    }

    static void setField(Object target, String name, Object value) {
        ReflectionUtils.setField(findField(target, name), target, value);
    }

    private static Field findField(Object target, String name) {
        Field field = ReflectionUtils.findField(target.getClass(), name);
        if (field == null) {
            throw missing(target.getClass(), name);
        }
        ReflectionUtils.makeAccessible(field);
        return field;
    }

    private static UnsupportedException missing(Class<?> type, String member) {
        return new UnsupportedException(
                "this version of " + type.getName()
                        + " has no member \"" + member + "\". Update fencelock");
    }
}
