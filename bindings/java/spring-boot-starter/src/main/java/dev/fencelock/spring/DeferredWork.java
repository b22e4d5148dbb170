package dev.fencelock.spring;

import dev.fencelock.UnfencedException;
import java.lang.reflect.ParameterizedType;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Future;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.http.HttpEntity;
import org.springframework.util.ClassUtils;

/** Recognises results whose work can run after their method has returned. */
final class DeferredWork {
    /** These are names, because an application may lack the libraries. */
    private static final Set<String> TYPES = Set.of(
            "java.lang.Runnable",
            "java.util.concurrent.Callable",
            "java.util.concurrent.CompletionStage",
            "java.util.concurrent.Flow$Publisher",
            "java.util.concurrent.Future",
            "java.util.stream.BaseStream",
            "kotlin.Function",
            "kotlin.sequences.Sequence",
            "kotlinx.coroutines.Job",
            "kotlinx.coroutines.flow.Flow",
            "org.reactivestreams.Publisher",
            "org.springframework.web.context.request.async.DeferredResult",
            "org.springframework.web.context.request.async.WebAsyncTask",
            "org.springframework.web.servlet.mvc.method.annotation.ResponseBodyEmitter",
            "org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody");

    private static final boolean HAS_WEB =
            ClassUtils.isPresent("org.springframework.http.HttpEntity", DeferredWork.class.getClassLoader());

    private static final ClassValue<Boolean> IS_DEFERRED = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            boolean isFunction = type.isAnnotationPresent(FunctionalInterface.class)
                    || type.isSynthetic() && type.getName().contains("$$Lambda");
            // Spring Data's Streamable is a functional interface that holds loaded rows.
            return isFunction && !Iterable.class.isAssignableFrom(type)
                    || LockedPointcut.supertypes(type).map(Class::getName).anyMatch(TYPES::contains)
                    || ReactiveAdapterRegistry.getSharedInstance().getAdapter(type) != null;
        }
    };

    private DeferredWork() {}

    /** Returns the type itself or the type argument that stands for deferred work, or else null. */
    static Class<?> findInType(ResolvableType type) {
        if (type.isArray()) {
            return findInType(type.getComponentType());
        }
        if (IS_DEFERRED.get(type.toClass())) {
            return type.toClass();
        }
        if (type.getType() instanceof ParameterizedType && type.toClass() != Class.class) {
            for (ResolvableType argument : type.getGenerics()) {
                Class<?> found = findInType(argument);
                if (found != null) {
                    return found;
                }
            }
        }
        return null;
    }

    /** Returns the result itself or its content if that is unfinished work, or else null. */
    static Object findInValue(Object result) {
        if (HAS_WEB && result instanceof HttpEntity<?> entity) {
            return findInValue(entity.getBody());
        }
        return switch (result) {
            case null -> null;
            case Future<?> future -> future.isDone() ? null : future;
            case Optional<?> optional -> findInValue(optional.orElse(null));
            default -> IS_DEFERRED.get(result.getClass()) ? result : null;
        };
    }

    /** Returns the error for a value that {@link #findInValue} has found. */
    static UnfencedException error(String name, Object deferred) {
        return new UnfencedException("lock \"" + name + "\": " + describe(deferred.getClass()));
    }

    static String describe(Class<?> deferred) {
        return "the method returns a " + deferred.getName() + ", whose work can run after the lock has"
                + " ended. Finish the work on the method's own thread, and return its result. For asynchronous"
                + " work, use NamedLock.withLockAsync instead";
    }
}
