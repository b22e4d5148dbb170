package dev.fencelock.spring;

import dev.fencelock.UnsupportedException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Map;
import java.util.Optional;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ConcurrentReferenceHashMap;
import org.springframework.util.ReflectionUtils;

/** Inspects classes and proxies, and uses members that are private or differ between versions. */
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
     * Follows a chain of getters or fields, and unwraps each {@code Optional}. Returns null if a member
     * is empty or doesn't exist.
     */
    static Object get(Object target, String... members) {
        Object value = target;
        for (int i = 0; i < members.length && value != null; i++) {
            value = read(value, members[i]);
            if (value instanceof Optional) {
                value = ((Optional<?>) value).orElse(null);
            }
        }
        return value;
    }

    private static Object read(Object target, String member) {
        Method getter = ReflectionUtils.findMethod(target.getClass(), member);
        if (getter == null) {
            return hasField(target, member) ? field(target, member) : null;
        }
        ReflectionUtils.makeAccessible(getter);
        return ReflectionUtils.invokeMethod(getter, target);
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

    /** Returns a type, and then its superclasses and interfaces. */
    static Stream<Class<?>> supertypes(Class<?> type) {
        if (type == null) {
            return Stream.empty();
        }
        Stream<Class<?>> parents = Stream.concat(Stream.of(type.getSuperclass()), Arrays.stream(type.getInterfaces()));
        return Stream.concat(Stream.of(type), parents.flatMap(Reflection::supertypes)).distinct();
    }

    /** Returns the modifiers of each final method. Such a method would run on the empty fields of a proxy. */
    static IntStream finalMethods(Class<?> type) {
        return Arrays.stream(ReflectionUtils.getAllDeclaredMethods(type))
                .filter(method -> method.getDeclaringClass() != Object.class)
                .mapToInt(Method::getModifiers)
                .filter(modifiers -> Modifier.isFinal(modifiers) && !Modifier.isStatic(modifiers));
    }

    /** Returns the object behind all of Spring's proxies that have a fixed target. */
    static Object withoutProxies(Object bean) {
        Object target = AopProxyUtils.getSingletonTarget(bean);
        return target == null ? bean : withoutProxies(target);
    }
}
