package dev.fencelock.spring;

import dev.fencelock.ClientOptions;
import dev.fencelock.Fencelock;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.StringUtils;

/**
 * Configures the client, {@link Locked}, {@link Locks}, and beans for the application's libraries.
 */
@AutoConfiguration(
        afterName = {
            "org.springframework.boot.autoconfigure.data.redis.RedisAutoConfiguration",
            "org.springframework.boot.autoconfigure.mongo.MongoAutoConfiguration",
            "org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration",
            "org.springframework.boot.autoconfigure.transaction.TransactionAutoConfiguration",
            // Spring Boot 4
            "org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration",
            "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration"
        })
@EnableConfigurationProperties(FencelockProperties.class)
@Import({FencelockAutoConfiguration.ProxyCreator.class, IntegrationConfigurations.class})
public class FencelockAutoConfiguration {
    /** Provides the URL of the backend if {@code fencelock.url} is not set. */
    @FunctionalInterface
    interface DefaultUrl {
        String get();
    }

    /** Enables proxies, even in applications that don't use them otherwise. */
    static final class ProxyCreator implements ImportBeanDefinitionRegistrar {
        @Override
        public void registerBeanDefinitions(
                AnnotationMetadata configuration, BeanDefinitionRegistry registry) {
            AopConfigUtils.registerAutoProxyCreatorIfNecessary(registry);
        }
    }

    /** Connects with the first request, so the application can start before the backend. */
    @Bean(destroyMethod = "close")
    @ConditionalOnMissingBean
    Fencelock fencelock(FencelockProperties properties, ObjectProvider<DefaultUrl> defaults) {
        ClientOptions options = ClientOptions.defaults().lazy(true);
        String url =
                StringUtils.hasText(properties.getUrl())
                        ? properties.getUrl()
                        : defaults.orderedStream().findFirst().map(DefaultUrl::get).orElse(null);
        if (url == null) {
            throw new InvalidConfigurationPropertyValueException(
                    "fencelock.url", null, "Set it to where the locks are kept, such as redis://host/");
        }
        return Fencelock.connect(url, options);
    }

    @Bean
    @ConditionalOnMissingBean
    Locks locks(
            Fencelock client,
            ObjectProvider<PlatformTransactionManager> manager,
            FencelockProperties properties,
            DataSourceProxies dataSources) {
        return new Locks(client, manager::getObject, properties, dataSources);
    }

    /** Runs the lock inside {@code @Async} and, by default, outside {@code @Transactional}. */
    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static DefaultPointcutAdvisor fencelockAdvisor(
            ConfigurableListableBeanFactory beans, Environment environment) {
        int order =
                Binder.get(environment)
                        .bind("fencelock.order", Integer.class)
                        .orElse(FencelockProperties.DEFAULT_ORDER);
        return advisor(new LockedInterceptor(beans), order);
    }

    /** Runs inside {@code @Transactional}, whose advisor has the same order and is defined earlier. */
    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static DefaultPointcutAdvisor fencelockInnerAdvisor() {
        return advisor(LockedInterceptor.INNER, Ordered.LOWEST_PRECEDENCE);
    }

    private static DefaultPointcutAdvisor advisor(MethodInterceptor advice, int order) {
        DefaultPointcutAdvisor advisor = new DefaultPointcutAdvisor(new LockedPointcut(), advice);
        advisor.setOrder(order);
        return advisor;
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static LockedBeans fencelockLockedBeans() {
        return new LockedBeans();
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static DataSourceProxies fencelockDataSourceProxies(Environment environment) {
        return new DataSourceProxies(environment);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static MongoProxies fencelockMongoProxies(Environment environment) {
        return new MongoProxies(environment);
    }
}
