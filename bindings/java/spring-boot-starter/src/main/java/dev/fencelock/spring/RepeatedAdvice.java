package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.io.Serializable;
import java.lang.reflect.Method;
import java.util.List;
import org.aopalliance.aop.Advice;
import org.springframework.aop.Advisor;
import org.springframework.aop.MethodMatcher;
import org.springframework.aop.PointcutAdvisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.ComposablePointcut;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.StaticMethodMatcher;
import org.springframework.cache.interceptor.CacheInterceptor;
import org.springframework.transaction.interceptor.TransactionInterceptor;

/**
 * Leaves the lock, the transaction and the cache of a locked method to its innermost proxy.
 *
 * <p>A second proxy creator, such as Shiro's, wraps Spring's proxy and repeats its advice. A method could
 * then wait for its own lock, or suspend its own fence. All other advice stays, because it may check permissions.
 */
final class RepeatedAdvice {
    private RepeatedAdvice() {}

    /** Removes the repeated advice from the proxies of a bean, and returns that bean. */
    static Object remove(Object bean) {
        Advised outer = LockedBeans.lockingProxy(bean);
        Advised inner =
                outer == null ? null : LockedBeans.lockingProxy(remove(AopProxyUtils.getSingletonTarget(outer)));
        if (inner == null) {
            return bean;
        }
        Class<?> type = inner.getTargetClass();
        if (outer.isFrozen()) {
            throw new InvalidArgumentException(LockedMethod.describe(
                    type.getName(),
                    List.of("a second proxy creator would take each lock twice, and its proxy is"
                            + " frozen. Remove setFrozen(true) from that creator")));
        }
        for (Advisor advisor : outer.getAdvisors()) {
            Advice advice = advisor.getAdvice();
            if (advice instanceof LockedInterceptor || advice instanceof LockedInterceptor.Inner) {
                outer.removeAdvisor(advisor);
            } else if ((advice instanceof TransactionInterceptor || advice instanceof CacheInterceptor)
                    && advisor instanceof PointcutAdvisor repeated
                    && inner.indexOf(advice) >= 0) {
                MethodMatcher unlocked = new UnlockedMethods(type);
                ComposablePointcut others = new ComposablePointcut(repeated.getPointcut());
                outer.replaceAdvisor(advisor, new DefaultPointcutAdvisor(others.intersection(unlocked), advice));
            }
        }
        return bean;
    }

    /** Matches the methods without a lock. It keeps the bean's class, because an outer proxy only sees the inner one. */
    private static final class UnlockedMethods extends StaticMethodMatcher implements Serializable {
        private static final long serialVersionUID = 1L;

        private final Class<?> type;

        UnlockedMethods(Class<?> type) {
            this.type = type;
        }

        @Override
        public boolean matches(Method method, Class<?> proxyType) {
            return !new LockedPointcut().matches(method, type);
        }
    }
}
