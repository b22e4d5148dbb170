package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.UnsupportedException;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ParameterNameDiscoverer;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.expression.EvaluationContext;
import org.springframework.expression.Expression;
import org.springframework.expression.common.CompositeStringExpression;
import org.springframework.expression.common.TemplateParserContext;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.scheduling.annotation.Async;
import org.springframework.util.function.SingletonSupplier;

/** Runs methods with {@link Locked} under their lock. */
final class LockedInterceptor implements MethodInterceptor {
    /** The attribute of an invocation by which the outer advice passes its call to the inner one. */
    private static final String CALL = LockedCall.class.getName();

    /** Runs inside the method's transaction. */
    static final MethodInterceptor INNER =
            invocation -> {
                ProxyMethodInvocation proxied = (ProxyMethodInvocation) invocation;
                Object call = proxied.getUserAttribute(CALL);
                if (call instanceof LockedCall) {
                    return ((LockedCall) call).runBody(invocation::proceed);
                }
                // The order of the lock's advice has put it further inside.
                proxied.setUserAttribute(CALL, Boolean.FALSE);
                return invocation.proceed();
            };

    private final Supplier<Locks> locks;

    private final SpelExpressionParser parser = new SpelExpressionParser();
    private final ParameterNameDiscoverer parameters = new DefaultParameterNameDiscoverer();
    private final Map<String, Expression> names = new ConcurrentHashMap<>();

    LockedInterceptor(Supplier<Locks> locks) {
        this.locks = SingletonSupplier.of(locks);
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        Class<?> type = AopUtils.getTargetClass(call.getThis());
        Method method = AopUtils.getMostSpecificMethod(call.getMethod(), type);
        Locked locked = AnnotatedElementUtils.findMergedAnnotation(method, Locked.class);
        if (returnsBeforeCompletion(method, type)) {
            throw new UnsupportedException(
                    "@Locked on " + method + ": it returns before its work is done, and the lock would"
                            + " end with it. Make it @Async, or acquire the lock with"
                            + " NamedLock.acquireAsync()");
        }
        List<String> name = Collections.singletonList(name(locked.value(), call, method));
        return locks.get()
                .<Object, Throwable>runLocked(
                        name, settings(locked), held -> proceed((ProxyMethodInvocation) call, held));
    }

    private static Object proceed(ProxyMethodInvocation invocation, LockedCall call) throws Throwable {
        // An invocation can proceed only once, but the work may have to begin again.
        if (Boolean.FALSE.equals(invocation.getUserAttribute(CALL))) {
            return call.runBody(() -> invocation.invocableClone().proceed());
        }
        invocation.setUserAttribute(CALL, call);
        try {
            return invocation.invocableClone().proceed();
        } finally {
            invocation.setUserAttribute(CALL, null);
        }
    }

    private static Locks.LockSettings settings(Locked locked) {
        LockOptions options = LockOptions.defaults().minHold(time(locked.minHold()));
        if (locked.shared()) {
            options = options.shared();
        }
        if (locked.limit() != 1) {
            options = options.limit(locked.limit());
        }
        boolean isShared = locked.shared() || locked.limit() != 1;
        return new Locks.LockSettings(options, isShared, locked.fence(), time(locked.timeout()));
    }

    private static Duration time(String text) {
        return text.isEmpty() ? null : DurationStyle.detectAndParse(text);
    }

    private static boolean returnsBeforeCompletion(Method method, Class<?> type) {
        Class<?> result = method.getReturnType();
        if (CompletionStage.class.isAssignableFrom(result) || Future.class.isAssignableFrom(result)) {
            // The future of an @Async method is complete when the method ends.
            return !AnnotatedElementUtils.hasAnnotation(method, Async.class)
                    && !AnnotatedElementUtils.hasAnnotation(type, Async.class);
        }
        return KotlinDetector.isSuspendingFunction(method)
                || ReactiveAdapterRegistry.getSharedInstance().getAdapter(result) != null;
    }

    private String name(String template, MethodInvocation call, Method method) {
        Expression name =
                names.computeIfAbsent(
                        template, text -> parser.parseExpression(text, new TemplateParserContext()));
        EvaluationContext context =
                new MethodBasedEvaluationContext(
                        call.getThis(), method, call.getArguments(), parameters);
        Expression[] parts =
                name instanceof CompositeStringExpression
                        ? ((CompositeStringExpression) name).getExpressions()
                        : new Expression[] {name};
        StringBuilder text = new StringBuilder();
        for (Expression part : parts) {
            String value = part.getValue(context, String.class);
            if (value == null) {
                throw new InvalidArgumentException(
                        "@Locked(\"" + template + "\"): " + part.getExpressionString() + " is null. If"
                                + " there is such a parameter, compile with -parameters");
            }
            text.append(value);
        }
        return text.toString();
    }
}
