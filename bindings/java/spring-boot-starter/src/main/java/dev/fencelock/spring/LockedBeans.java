package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.BeanDefinitionRegistryPostProcessor;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.core.annotation.MergedAnnotations.SearchStrategy;
import org.springframework.util.ClassUtils;

/**
 * Stops the start if a {@link Locked} has a mistake, or wouldn't take its lock. One exception lists
 * the mistakes of all beans. A bean that doesn't exist yet is checked by its declared type, and
 * again when it is created.
 *
 * <p>This post-processor has no order, so it sees each bean after Spring has proxied it.
 */
final class LockedBeans
        implements BeanFactoryAware,
                BeanDefinitionRegistryPostProcessor,
                BeanPostProcessor,
                SmartInitializingSingleton {
    private static final List<String> LIFECYCLE_ANNOTATIONS =
            Arrays.asList(
                    "javax.annotation.PostConstruct",
                    "javax.annotation.PreDestroy",
                    "jakarta.annotation.PostConstruct",
                    "jakarta.annotation.PreDestroy");

    /** The second one is part of the listener annotations for Kafka, RabbitMQ and JMS. */
    private static final List<String> CALLBACK_ANNOTATIONS =
            Arrays.asList(
                    "org.springframework.scheduling.annotation.Scheduled",
                    "org.springframework.scheduling.annotation.Schedules",
                    "org.springframework.messaging.handler.annotation.MessageMapping");

    /** The class of each bean that Spring has created during the start. */
    private final Map<String, Class<?>> created = new ConcurrentHashMap<>();

    /** The beans that the post-processors got without a proxy. */
    private final Set<String> processedWithoutProxy = ConcurrentHashMap.newKeySet();

    /** The names and classes of the beans that have passed the check since the start. */
    private final Set<List<Object>> passed = ConcurrentHashMap.newKeySet();

    private ConfigurableListableBeanFactory beans;
    private volatile boolean isStarted;

    @Override
    public void setBeanFactory(BeanFactory factory) {
        beans = (ConfigurableListableBeanFactory) factory;
    }

    /** Begins to record the beans, before other post-processors can create any. */
    @Override
    public void postProcessBeanDefinitionRegistry(BeanDefinitionRegistry registry) {
        for (String name : beans.getSingletonNames()) {
            created.put(name, Object.class);
        }
        beans.addBeanPostProcessor(
                new BeanPostProcessor() {
                    @Override
                    public Object postProcessBeforeInitialization(Object bean, String name) {
                        if (!isStarted) {
                            created.put(name, bean.getClass());
                        }
                        return bean;
                    }
                });
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {}

    /** Reports a final class before Spring fails to create its proxy. */
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (isFinal(bean.getClass())) {
            Report report = new Report();
            checkClass(name, bean.getClass(), report);
            report.throwIfAny();
        }
        return bean;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        Advised proxy = lockingProxy(bean);
        if (proxy != null) {
            LockedInterceptor.addLastAdvice(proxy);
        }
        if (!isStarted) {
            if (proxy == null) {
                processedWithoutProxy.add(name);
            }
            return bean;
        }
        // Libraries also have Spring initialize objects under names that never repeat.
        String definedName = beans.containsBeanDefinition(name) ? name : null;
        List<Object> key = Arrays.asList(definedName, bean.getClass());
        if (!passed.contains(key)) {
            Report report = new Report();
            if (proxy != null) {
                checkProxy(name, proxy, report);
            } else if (!AopUtils.isAopProxy(bean)) {
                // In a circular reference, Spring replaces the bean with its proxy later.
                checkClass(name, bean.getClass(), report);
                checkCallbacks(bean.getClass(), report);
            }
            report.throwIfAny();
            passed.add(key);
        }
        return bean;
    }

    @Override
    public void afterSingletonsInstantiated() {
        Report report = new Report();
        Set<String> names = new LinkedHashSet<>(Arrays.asList(beans.getBeanDefinitionNames()));
        names.addAll(Arrays.asList(beans.getSingletonNames()));
        names.addAll(created.keySet());
        isStarted = true;
        names.forEach(name -> checkBean(name, report));
        created.clear();
        processedWithoutProxy.clear();
        report.throwIfAny();
    }

    private void checkBean(String name, Report report) {
        Object bean = beans.getSingleton(name);
        if (bean == null) {
            checkClass(name, created.containsKey(name) ? created.get(name) : declaredType(name), report);
            return;
        }
        if (beans.containsBeanDefinition(name) && !created.containsKey(name)) {
            // A test has replaced the bean with a mock.
            return;
        }
        checkInstance(name, bean, report);
        if (bean instanceof FactoryBean) {
            Class<?> product = declaredType(name);
            if (lockedMethods(product).isEmpty() || !((FactoryBean<?>) bean).isSingleton()) {
                checkClass(name, product, report);
            } else {
                checkInstance(name, beans.getBean(name), report);
            }
        }
    }

    private Class<?> declaredType(String name) {
        try {
            boolean isAbstract =
                    beans.containsBeanDefinition(name) && beans.getBeanDefinition(name).isAbstract();
            return isAbstract ? null : beans.getType(name, false);
        } catch (RuntimeException unloadable) {
            // The application may never use this lazy bean.
            return null;
        }
    }

    private void checkInstance(String name, Object bean, Report report) {
        Advised proxy = lockingProxy(bean);
        if (proxy != null) {
            LockedInterceptor.addLastAdvice(proxy);
            checkProxy(name, proxy, report);
            if (processedWithoutProxy.contains(name) && !beans.isFactoryBean(name)) {
                checkCallbacks(proxy.getTargetClass(), report);
            }
            return;
        }
        Object target = withoutProxies(bean);
        if (AopUtils.isAopProxy(target)) {
            // The target of a scoped proxy is a bean, which has its own check.
            return;
        }
        // The interface of a repository has annotations that its target lacks.
        Class<?> type = (lockedMethods(target.getClass()).isEmpty() ? bean : target).getClass();
        checkClass(name, type, report);
        for (Method method : lockedMethods(type)) {
            if (isOverridable(method)) {
                report.add(
                        method,
                        "the bean " + name + " has no proxy, so the method takes no lock. Spring doesn't"
                                + " proxy aspects, registered singletons, post-processors and their"
                                + " dependencies. Inject the bean there with @Lazy, or move the method to"
                                + " another bean");
            }
        }
    }

    private static Object withoutProxies(Object bean) {
        Object target = AopProxyUtils.getSingletonTarget(bean);
        return target == null ? bean : withoutProxies(target);
    }

    /** Returns the outermost proxy of a bean that takes the locks, or null. */
    private static Advised lockingProxy(Object bean) {
        Object layer = bean;
        // A mock can implement the interface without being a proxy.
        while (layer instanceof Advised && AopUtils.isAopProxy(layer)) {
            if (Arrays.stream(((Advised) layer).getAdvisors())
                    .anyMatch(advisor -> advisor.getAdvice() instanceof LockedInterceptor)) {
                return (Advised) layer;
            }
            layer = AopProxyUtils.getSingletonTarget(layer);
        }
        return null;
    }

    private void checkProxy(String name, Advised proxy, Report report) {
        Class<?> type = ClassUtils.getUserClass(proxy.getTargetClass());
        checkClass(name, type, report);
        for (Method method : lockedMethods(type)) {
            boolean isExposed =
                    Proxy.isProxyClass(type)
                            || Arrays.stream(proxy.getClass().getDeclaredMethods())
                                    .filter(each -> each.getName().equals(method.getName()))
                                    .anyMatch(each -> overrides(each, method, type));
            if (!isExposed && isOverridable(method)) {
                report.add(
                        method,
                        AopUtils.isJdkDynamicProxy(proxy)
                                ? "the bean's proxy only has the methods of its interfaces. Add the method"
                                        + " to one, or set spring.aop.proxy-target-class=true"
                                : "the bean's proxy can't override the method. Make it public");
            }
        }
    }

    private static boolean overrides(Method ofProxy, Method method, Class<?> type) {
        return Arrays.equals(ofProxy.getParameterTypes(), method.getParameterTypes())
                || LockedPointcut.resolve(ofProxy, type).equals(method);
    }

    /** Checks a bean whose proxy came too late for the post-processors that register callbacks. */
    private void checkCallbacks(Class<?> type, Report report) {
        for (Method method : lockedMethods(type)) {
            if (hasAny(method, CALLBACK_ANNOTATIONS)) {
                report.add(
                        method,
                        "the bean is part of a circular reference, so Spring calls the method without the"
                                + " proxy and the lock. Inject the bean with @Lazy");
            }
        }
    }

    private void checkClass(String name, Class<?> beanClass, Report report) {
        if (beanClass == null) {
            return;
        }
        Class<?> type = ClassUtils.getUserClass(beanClass);
        for (Method method : lockedMethods(type)) {
            LockedMethod locked = new LockedMethod(method, type, beans);
            locked.mistakes.forEach(mistake -> report.add(method, mistake));
            locked.checkRanges(beans.getBean(Locks.class)).forEach(mistake -> report.add(method, mistake));
            checkModifiers(method, type, report);
            if (isLifecycleMethod(name, method, type)) {
                report.add(
                        method,
                        "Spring calls a lifecycle method without the proxy, so it takes no lock. At the"
                                + " start, use an ApplicationRunner. Otherwise, use the bean Locks");
            }
        }
        if (AnnotatedElementUtils.hasAnnotation(type, Locked.class)) {
            report.add(type.getName(), "@Locked has no effect on a class. Annotate its methods");
        }
    }

    private static void checkModifiers(Method method, Class<?> type, Report report) {
        int modifiers = method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL);
        if (modifiers != 0) {
            String words = Modifier.toString(modifiers);
            report.add(method, "a " + words + " method takes no lock, because a proxy can't override it."
                    + " Remove \"" + words + "\"");
        }
        if (isFinal(type)) {
            report.add(method, "the class is final, so it can't have a proxy. Remove \"final\"");
        }
    }

    private static boolean isOverridable(Method method) {
        return (method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) == 0;
    }

    /** Spring proxies lambdas and the JDK's proxies by their interfaces. */
    private static boolean isFinal(Class<?> type) {
        return Modifier.isFinal(type.getModifiers()) && !type.isSynthetic() && !Proxy.isProxyClass(type);
    }

    private boolean isLifecycleMethod(String name, Method method, Class<?> type) {
        List<String> names = new ArrayList<>();
        if (InitializingBean.class.isAssignableFrom(type)) {
            names.add("afterPropertiesSet");
        }
        if (DisposableBean.class.isAssignableFrom(type)) {
            names.add("destroy");
        }
        if (beans.containsBeanDefinition(name)) {
            BeanDefinition definition = beans.getBeanDefinition(name);
            Collections.addAll(names, definition.getInitMethodName(), definition.getDestroyMethodName());
        }
        return method.getParameterCount() == 0 && names.contains(method.getName())
                || hasAny(method, LIFECYCLE_ANNOTATIONS);
    }

    private static boolean hasAny(Method method, List<String> annotations) {
        MergedAnnotations present = MergedAnnotations.from(method, SearchStrategy.TYPE_HIERARCHY);
        return annotations.stream().anyMatch(present::isPresent);
    }

    private static Set<Method> lockedMethods(Class<?> type) {
        return LockedPointcut.methodsOf(type).keySet();
    }

    /** The mistakes of each method. */
    private static final class Report {
        private final Map<String, Set<String>> mistakes = new TreeMap<>();

        void add(Method method, String mistake) {
            add(LockedMethod.describe(method), mistake);
        }

        void add(String place, String mistake) {
            mistakes.computeIfAbsent(place, key -> new LinkedHashSet<>()).add(mistake);
        }

        void throwIfAny() {
            List<String> paragraphs = new ArrayList<>();
            mistakes.forEach((place, each) -> paragraphs.add(LockedMethod.describe(place, each)));
            if (!paragraphs.isEmpty()) {
                throw new InvalidArgumentException(String.join("\n", paragraphs));
            }
        }
    }
}
