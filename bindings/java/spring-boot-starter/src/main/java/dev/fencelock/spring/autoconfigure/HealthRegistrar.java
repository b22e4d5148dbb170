package dev.fencelock.spring.autoconfigure;

import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.stream.Stream;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.EnvironmentAware;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.ClassUtils;

/**
 * Registers a health indicator that asks the backend for the state of a lock. The indicator is a proxy,
 * because Spring Boot 4 has moved the interface to another package.
 */
final class HealthRegistrar implements ImportBeanDefinitionRegistrar, EnvironmentAware {
    private static final String BEAN = "fencelockHealthIndicator";

    /** The interface of this Spring Boot, or null without Actuator. */
    private static final Class<?> INDICATOR = Stream.of("health.contributor", "actuate.health")
            .map(part -> "org.springframework.boot." + part + ".HealthIndicator")
            .filter(name -> ClassUtils.isPresent(name, HealthRegistrar.class.getClassLoader()))
            .findFirst()
            .map(name -> ClassUtils.resolveClassName(name, HealthRegistrar.class.getClassLoader()))
            .orElse(null);

    private boolean isEnabled;

    @Override
    public void setEnvironment(Environment environment) {
        boolean byDefault = environment.getProperty("management.health.defaults.enabled", Boolean.class, true);
        isEnabled = environment.getProperty("management.health.fencelock.enabled", Boolean.class, byDefault);
    }

    @Override
    public void registerBeanDefinitions(AnnotationMetadata configuration, BeanDefinitionRegistry registry) {
        if (isEnabled && INDICATOR != null && !registry.containsBeanDefinition(BEAN)) {
            RootBeanDefinition definition = new RootBeanDefinition(HealthRegistrar.class);
            definition.setFactoryMethodName("indicator");
            definition.setAutowireMode(AbstractBeanDefinition.AUTOWIRE_CONSTRUCTOR);
            definition.setTargetType(INDICATOR);
            registry.registerBeanDefinition(BEAN, definition);
        }
    }

    static Object indicator(Fencelock client) {
        return Proxy.newProxyInstance(
                INDICATOR.getClassLoader(),
                new Class<?>[] {INDICATOR},
                (proxy, method, arguments) -> switch (method.getName()) {
                    case "equals" -> proxy == arguments[0];
                    case "hashCode" -> System.identityHashCode(proxy);
                    case "toString" -> BEAN;
                    default -> health(client, method, arguments == null || (Boolean) arguments[0]);
                });
    }

    private static Object health(Fencelock client, Method called, boolean withDetails)
            throws ReflectiveOperationException {
        Class<?> health = called.getReturnType();
        Object builder = health.getMethod("up").invoke(null);
        try {
            client.inspect("health");
        } catch (FencelockException error) {
            LogFactory.getLog(HealthRegistrar.class).warn("fencelock's health check failed", error);
            builder = withDetails
                    ? builder.getClass().getMethod("down", Throwable.class).invoke(builder, error)
                    : builder.getClass().getMethod("down").invoke(builder);
        }
        return builder.getClass().getMethod("build").invoke(builder);
    }
}
